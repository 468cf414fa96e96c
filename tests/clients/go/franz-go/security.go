package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"os"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// connect creates a client with the TLS and SASL settings in CORELOG_SECURITY, if it is set.
func connect(brokers []string, options ...kgo.Opt) (*kgo.Client, error) {
	options = append(options, kgo.SeedBrokers(brokers...))
	text, isSecured := os.LookupEnv("CORELOG_SECURITY")
	if !isSecured {
		return kgo.NewClient(options...)
	}
	var security map[string]string
	if err := json.Unmarshal([]byte(text), &security); err != nil {
		return nil, err
	}
	config, err := tlsConfig(security)
	if err != nil {
		return nil, err
	}
	options = append(options, kgo.DialTLSConfig(config))
	if mechanism := saslMechanism(security); mechanism != nil {
		options = append(options, kgo.SASL(mechanism))
	}
	client, err := kgo.NewClient(options...)
	if err != nil {
		return nil, err
	}
	// Producers and consumers retry failed logins in the background, but Ping returns the error.
	return client, client.Ping(context.Background())
}

func tlsConfig(security map[string]string) (*tls.Config, error) {
	authority, err := os.ReadFile(security["ca_file"])
	if err != nil {
		return nil, err
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(authority)
	if file, ok := security["certificate_file"]; ok {
		certificate, err := tls.LoadX509KeyPair(file, security["key_file"])
		if err != nil {
			return nil, err
		}
		config.Certificates = []tls.Certificate{certificate}
	}
	return config, nil
}

func saslMechanism(security map[string]string) sasl.Mechanism {
	user, password := security["user"], security["password"]
	switch security["mechanism"] {
	case "PLAIN":
		return plain.Auth{User: user, Pass: password}.AsMechanism()
	case "SCRAM-SHA-256":
		return scram.Auth{User: user, Pass: password}.AsSha256Mechanism()
	case "SCRAM-SHA-512":
		return scram.Auth{User: user, Pass: password}.AsSha512Mechanism()
	case "OAUTHBEARER":
		return oauth.Oauth(func(context.Context) (oauth.Auth, error) {
			token, err := os.ReadFile(security["token_file"])
			return oauth.Auth{Token: string(token)}, err
		})
	}
	return nil
}
