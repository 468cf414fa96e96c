// Zones, brokers and cores, with one square for each replica. A canvas per core keeps large clusters fast.

import { useLayoutEffect, useMemo, useRef, useState } from "../../vendor/hooks.js";
import { list } from "../api.js";
import { themeColor } from "../chart.js";
import { Badge, Card, Loaded, Name, html, useFilter } from "../components.js";
import * as format from "../format.js";
import { link, usePoll } from "../state.js";

/** The label of each state of a replica. The style sheet has a color of the same name. */
const STATES = {
  leader: "Leader",
  follower: "Follower",
  internal: "Internal topic",
  lagging: "Out of sync",
  leaderless: "No leader",
};
const BROKER_TONES = { up: "good", down: "bad", unreachable: "bad", cordoned: "warning", demoted: "warning", decommissioning: "warning", drained: "warning", stopping: "warning" };

const leaders = ({ leader_count }) => (leader_count == null ? "leaders unknown" : format.plural(leader_count, "leader"));

function replicaState(topic, partition, replica) {
  if (partition.leader === null) return "leaderless";
  if (!replica.in_sync) return "lagging";
  if (topic.internal) return "internal";
  return partition.leader === replica.broker ? "leader" : "follower";
}

/** Returns the replicas of each core, by "broker/core". Those of internal topics come last. */
function replicasByCore(topics) {
  const cores = new Map();
  for (const topic of topics.toSorted((a, b) => a.internal - b.internal)) {
    topic.partitions.forEach((partition, index) => {
      for (const replica of partition.replicas) {
        const core = `${replica.broker}/${replica.core}`;
        if (!cores.has(core)) cores.set(core, []);
        cores.get(core).push({ topic, index, state: replicaState(topic, partition, replica) });
      }
    });
  }
  return cores;
}

function Core({ index, replicas, pitch, isSelected }) {
  const canvas = useRef();
  const [width, setWidth] = useState(0);
  const columns = Math.max(1, Math.floor(width / pitch));
  const height = Math.max(1, Math.ceil(replicas.length / columns)) * pitch;

  useLayoutEffect(() => {
    const observer = new ResizeObserver(([entry]) => setWidth(Math.floor(entry.contentRect.width)));
    observer.observe(canvas.current);
    return () => observer.disconnect();
  }, []);

  useLayoutEffect(() => {
    if (width === 0) return;
    Object.assign(canvas.current, { width: width * devicePixelRatio, height: height * devicePixelRatio });
    canvas.current.style.height = `${height}px`;
    const context = canvas.current.getContext("2d");
    context.scale(devicePixelRatio, devicePixelRatio);
    const colors = Object.fromEntries(Object.keys(STATES).map((state) => [state, themeColor(state)]));
    const side = pitch - (pitch > 8 ? 3 : 1);
    replicas.forEach((replica, position) => {
      context.fillStyle = colors[replica.state];
      context.globalAlpha = isSelected(replica.topic.name) ? 1 : 0.15;
      context.fillRect((position % columns) * pitch, Math.floor(position / columns) * pitch, side, side);
    });
  });

  const replicaAt = ({ offsetX, offsetY }) =>
    offsetX < columns * pitch ? replicas[Math.floor(offsetY / pitch) * columns + Math.floor(offsetX / pitch)] : null;
  const onMouseMove = (event) => {
    const it = replicaAt(event);
    canvas.current.title = it ? `${format.clip(it.topic.name, 250)}, partition ${it.index}: ${STATES[it.state]}` : "";
    canvas.current.style.cursor = it && !it.topic.internal ? "pointer" : "";
  };
  const onClick = (event) => {
    const topic = replicaAt(event)?.topic;
    if (topic && !topic.internal) location.hash = link("topic", { topic: topic.name });
  };
  const counts = Object.entries(STATES).map(
    ([state, label]) => `${label}: ${format.sum(replicas, (replica) => replica.state === state)}`,
  );
  return html`
    <div class="core">
      <span class="muted">Core ${index}</span>
      <canvas ref=${canvas} height="0" role="img" aria-label="Replicas on core ${index}. ${counts.join(", ")}"
        onMouseMove=${onMouseMove} onClick=${onClick}></canvas>
    </div>
  `;
}

function Zones({ cluster, topics, isSelected }) {
  const cores = useMemo(() => replicasByCore(topics), [topics]);
  const fullest = Math.max(0, ...[...cores.values()].map((replicas) => replicas.length));
  const pitch = fullest <= 150 ? 16 : fullest <= 1000 ? 8 : 4;
  const brokers = cluster.brokers.filter((broker) => broker.state !== "removed");
  const zones = [...new Set(brokers.map((broker) => broker.zone))].sort();

  const core = (broker, index) => html`
    <${Core} index=${index} replicas=${cores.get(`${broker.id}/${index}`) ?? []} pitch=${pitch}
      isSelected=${isSelected} />
  `;
  const card = (broker) => html`
    <div class="broker ${BROKER_TONES[broker.state]}" key=${broker.id} role="group" aria-label="Broker ${broker.id}">
      <div class="actions">
        <strong>Broker ${broker.id}</strong>
        <${Badge} tone=${BROKER_TONES[broker.state]}>${broker.state}<//>
        ${broker.id === cluster.controller_id && html`<${Badge}>controller<//>`}
        ${cluster.voters?.includes(broker.id) && html`<${Badge}>voter<//>`}
        ${broker.stop_blockers.length > 0 && html`<${Badge} tone="warning">do not stop<//>`}
        ${broker.pool && html`<${Badge}>pool ${broker.pool}<//>`}
      </div>
      <p class="muted">
        ${broker.kafka} · ${format.plural(broker.replicas, "replica")} · ${leaders(broker)}
      </p>
      ${broker.stop_blockers.map((blocker) => html`<p class="muted">${blocker}</p>`)}
      ${Array.from({ length: broker.cores }, (_, index) => core(broker, index))}
    </div>
  `;
  const column = (zone) => html`
    <div class="zone" key=${zone}>
      <h3>Zone <${Name} value=${zone} /></h3>
      ${brokers.filter((broker) => broker.zone === zone).map(card)}
    </div>
  `;
  return html`
    <div class="zones">${zones.map(column)}</div>
    <div class="legend">${Object.entries(STATES).map(([state, label]) => html`<span class=${state}>${label}</span>`)}</div>
  `;
}

export function ClusterMap({ cluster }) {
  const poll = usePoll((signal) => list("v1/cluster/partitions", "topics", signal), []);
  const [isSelected, filter] = useFilter("Highlight topics");
  return html`
    <${Card} title="Cluster map" note="Each square is a replica of a partition" actions=${filter}>
      <${Loaded} poll=${poll}>
        ${(topics) => html`<${Zones} cluster=${cluster} topics=${topics} isSelected=${isSelected} />`}
      <//>
    <//>
  `;
}
