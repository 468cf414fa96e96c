package main

import (
	"context"
	"flag"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

var settings = flag.String("settings", "", "settings of a new topic, as NAME=VALUE separated by commas")

func topicSettings() map[string]*string {
	configs := map[string]*string{}
	for setting := range strings.SplitSeq(*settings, ",") {
		if name, value, found := strings.Cut(setting, "="); found {
			configs[name] = &value
		}
	}
	return configs
}

// addTopic creates the topic, and returns the number of brokers that lead its partitions.
func addTopic() map[string]any {
	client := connect(kgo.MetadataMinAge(250 * time.Millisecond))
	admin := kadm.NewClient(client)
	_, err := admin.CreateTopic(ctx, int32(*partitions), -1, topicSettings(), *topic)
	check(err)
	setup, cancel := context.WithTimeout(ctx, *setupTimeout)
	defer cancel()
	endOffsets(setup, client)
	metadata, err := admin.Metadata(ctx, *topic)
	check(err)
	leaders := map[int32]bool{}
	for _, partition := range metadata.Topics[*topic].Partitions {
		leaders[partition.Leader] = true
	}
	return map[string]any{"leaders": len(leaders)}
}

func deleteTopic() {
	_, err := kadm.NewClient(connect()).DeleteTopic(ctx, *topic)
	check(err)
}
