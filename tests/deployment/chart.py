"""Installs, upgrades and restarts packaging/helm/corelog on the cluster of kubernetes.py. Usage: chart.py DIRECTORY"""

import json
import os
import shutil
import subprocess
import urllib.error
from pathlib import Path

from containers import BINARY, PACKAGING, check_canary, check_cluster, check_records
from containers import main, publish_port, run, wait_for, write_file
from kubernetes import CORE, ZONES, Kubelet, api, container_port, probe, ready_brokers, secret, start_control_plane

CHART = PACKAGING / "helm/corelog"
BROKERS = ["corelog-a-0", "corelog-b-0", "corelog-c-0"]
VALUES = {
    "zones": ZONES,
    # No cgroup applies the resource limits.
    "settings": {"cores": 1, "memory_bytes_per_core": 268435456},
    "podLabels": {"team": "shop", "app.kubernetes.io/component": "ignored"},
    "external": {"enabled": True, "type": "NodePort", "domain": "corelog.test"},
    "canary": {"arguments": ["--reconcile-interval=1s"]},
    "monitoring": {"serviceMonitor": True, "prometheusRule": True, "dashboard": True, "runbookUrl": "https://docs.test/runbooks.html"},
}
OTHER_VALUES = [
    {"zones": ZONES[:1]},
    {"zones": ZONES[:1], "brokersPerZone": 3},
    {"zones": ["1", "2", "3"], "security": {"enabled": False}, "networkPolicy": {"enabled": False}, "canary": {"enabled": False}},
    {
        "zones": ZONES,
        "brokersPerZone": 2,
        "image": {"repository": "registry.test/corelog", "tag": "1", "pullSecrets": [{"name": "pull"}]},
        "storage": {"className": "fast"},
        "security": {"clusterSecret": "cluster", "operatorSecret": "operator", "tlsSecret": "tls"},
        "networkPolicy": {"clients": [{"namespaceSelector": {"matchLabels": {"team": "shop"}}}]},
        "objectStore": {"url": "s3://bucket/path", "options": {"allow_http": True}, "credentialsSecret": "store", "caConfigMap": "ca"},
        "external": {"enabled": True, "domain": "corelog.test", "annotations": {"a": "b"}, "loadBalancerSourceRanges": ["10.0.0.0/8"]},
        "canary": {"credentialsSecret": "canary"},
        "monitoring": {"serviceMonitor": True, "dashboard": True, "labels": {"a": "b"}, "credentialsSecret": "prometheus"},
        "seccompProfile": {"type": "Localhost", "localhostProfile": "io-uring.json"},
        "priorityClassName": "high",
        "nodeSelector": {"a": "b"},
        "tolerations": [{"key": "a", "operator": "Exists"}],
        "podAnnotations": {"a": "b"},
        "extraEnv": [{"name": "CORELOG_LOG", "value": "debug"}],
        "extraVolumes": [{"name": "extra", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "extra", "mountPath": "/extra"}],
    },
]
# `exec` needs a real kubelet. Everything else goes to the real kubectl.
KUBECTL = """#!/usr/bin/env bash
if [ "$1" != exec ]; then exec {kubectl} "$@"; fi
mapfile -t command <"$2.exec"
while [ "$1" != -- ]; do shift; done
exec "${{command[@]}}" "${{@:2}}"
"""


def helm(*arguments, values=VALUES):
    return run("helm", *arguments, CHART, "--values", "-", input=json.dumps(values))


def check_manifests():
    for values in [VALUES, *OTHER_VALUES]:
        helm("lint", "--strict", values=values)
        manifests = helm("template", "a-release-with-the-longest-name-that-helm-will-accept", values=values)
        run("kubectl", "create", "--dry-run=server", "--validate=strict", "--warnings-as-errors", "--filename", "-", input=manifests)
    for change in [{"zones": ZONES[:2]}, {"replicas": 3}, {"external": {"enabled": True}}, {"security": {"enabled": False}}]:
        values = {**VALUES, **change}
        rendered = subprocess.run(["helm", "template", CHART, "--values", "-"], input=json.dumps(values).encode(), capture_output=True)
        assert rendered.returncode != 0, values


def external_client(kubelet):
    """Forwards the node ports, and returns the command line of a client outside the cluster."""
    Path("hosts").write_text(f"127.0.0.1 localhost {' '.join(f'{name}.corelog.test' for name in BROKERS)}\n")
    for name in BROKERS:
        service = api(f"{CORE}/services/{name}-external")["spec"]
        pod = api(f"{CORE}/pods/{service['selector']['statefulset.kubernetes.io/pod-name']}")
        (port,) = service["ports"]
        target = container_port(pod, port["targetPort"])
        publish_port(port["nodePort"], lambda pod=pod, target=target: (kubelet.containers[pod["metadata"]["name"]].address, target))
    Path("ca.pem").write_bytes(secret("corelog-tls")["ca.crt"])
    Path("password").write_bytes(secret("corelog-operator")["password"])
    bootstrap = ",".join(f"{name}.corelog.test:{31094 + index}" for index, name in enumerate(BROKERS))
    Path("outside.toml").write_text(f'bootstrap = "{bootstrap}"\nca_file = "ca.pem"\nuser = "admin"\npassword_file = "password"\n')
    return [BINARY, "--profile", "outside.toml"]


def is_evictable(name):
    try:
        api(f"{CORE}/pods/{name}/eviction?dryRun=All", {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}})
        return True
    except urllib.error.HTTPError as error:
        assert error.code == 429, error
        return False


def wait_until_ready(brokers):
    wait_for(f"{brokers} are ready", lambda: ready_brokers() == brokers)


def check_monitoring(kubelet):
    """Scrapes a broker as the ServiceMonitor says, and compares the other resources with their sources."""
    resources = f"/apis/monitoring.coreos.com{CORE[4:]}"
    endpoint = api(f"{resources}/servicemonitors/corelog")["spec"]["endpoints"][0]
    user, password = (secret(it["name"])[it["key"]].decode() for it in map(endpoint["basicAuth"].get, ["username", "password"]))
    ca, host = endpoint["tlsConfig"]["ca"]["secret"], endpoint["tlsConfig"]["serverName"]
    Path("scrape.pem").write_bytes(secret(ca["name"])[ca["key"]])
    target = f"{host}:{container_port(api(f'{CORE}/pods/{BROKERS[0]}'), endpoint['port'])}"
    options = ["--cacert", "scrape.pem", "--user", f"{user}:{password}", "--resolve", f"{target}:{kubelet.containers[BROKERS[0]].address}"]
    assert "corelog_build_info" in run("curl", "--silent", "--show-error", *options, f"{endpoint['scheme']}://{target}/metrics")
    # A probe has no credentials, so it must name the broker or one of its Services.
    for name, status in [(host, "200"), ("site.test", "403")]:
        probe = ["--header", f"Host: {name}", "--output", "/dev/null", "--write-out", "%{http_code}"]
        assert run("curl", "--silent", *options[:2], *options[4:], *probe, f"{endpoint['scheme']}://{target}/health/live") == status
    groups = api(f"{resources}/prometheusrules/corelog")["spec"]["groups"]
    alerts, usage = ((CHART / f"files/{name}.yaml").read_text() for name in ["alerts", "usage"])
    assert sum(len(group["rules"]) for group in groups) == alerts.count("- alert:") + usage.count("- record:")
    assert groups[0]["rules"][0]["annotations"]["runbook_url"].startswith("https://docs.test/runbooks.html#")
    dashboard = api(f"{CORE}/configmaps/corelog-dashboard")["data"]["corelog.json"]
    assert json.loads(dashboard) == json.loads((CHART / "files/dashboard.json").read_text())


def check_rolling_restart(kubelet, outside):
    """Changes a setting and restarts the brokers while a client publishes."""
    # Node ports do not expose the HTTP API.
    run(*kubelet.containers[BROKERS[0]].command("corelog"), "topic", "create", "load", "--partitions", "3")
    publisher = subprocess.Popen([*outside, "publish", "load"], stdin=subprocess.PIPE, text=True, bufsize=1)
    helm("upgrade", "corelog", values={**VALUES, "settings": {**VALUES["settings"], "default_partitions": 2}})
    restart, count = subprocess.Popen([PACKAGING / "helm/rolling-restart", "corelog"]), 0

    def publish():
        nonlocal count
        publisher.stdin.write(f"{count}\n")
        count += 1
        return restart.poll() is not None

    wait_for("the rolling restart ends", publish)
    publisher.stdin.close()
    assert (restart.returncode, publisher.wait()) == (0, 0)
    assert kubelet.deletions == [(name, [it for it in BROKERS if it != name]) for name in BROKERS], kubelet.deletions
    assert kubelet.hook_exit_codes == [0] * len(BROKERS), kubelet.hook_exit_codes
    consumed = run(*outside, "consume", "load", "--from", "earliest", "--exit-at-end")
    assert sorted(map(int, consumed.split())) == list(range(count))


def test():
    start_control_plane()
    write_file(Path("bin/kubectl"), KUBECTL.format(kubectl=shutil.which("kubectl")).encode(), 0o755)
    os.environ["PATH"] = f"{Path('bin').resolve()}:{os.environ['PATH']}"
    check_manifests()

    # A broker that waits for the cluster is live and not ready.
    kubelet = Kubelet(stopped_nodes=[ZONES[0], ZONES[2]])
    helm("install", "corelog", "--set", "bootstrap=true")
    waiting = wait_for("a broker starts", lambda: kubelet.containers.get(BROKERS[1]))
    pod = api(f"{CORE}/pods/{BROKERS[1]}")
    assert pod["spec"]["containers"][0]["image"] == run(BINARY, "--version").strip().replace(" ", ":")
    labels = pod["metadata"]["labels"]
    assert (labels["team"], labels["app.kubernetes.io/component"]) == ("shop", "broker"), labels
    wait_for("the broker is live", lambda: probe(pod, waiting.address, "livenessProbe"))
    assert not probe(pod, waiting.address, "readinessProbe")

    # The disruption budget covers all zones.
    kubelet.stopped_nodes = [ZONES[2]]
    wait_until_ready(BROKERS[:2])
    wait_for("the budget is used up", lambda: api(f"/apis/policy{CORE[4:]}/poddisruptionbudgets/corelog")["status"]["currentHealthy"] == 2)
    assert not is_evictable(BROKERS[0])
    kubelet.stopped_nodes = []
    wait_until_ready(BROKERS)
    wait_for("a broker may be evicted", lambda: is_evictable(BROKERS[0]))
    assert [api(f"{CORE}/pods/{name}")["spec"]["nodeName"] for name in BROKERS] == ZONES

    def inside():
        return kubelet.containers[BROKERS[0]].command("corelog")

    check_cluster(inside())
    check_records([*inside(), "--profile", "/etc/corelog/admin.toml", "--bootstrap", "corelog.queue.svc.cluster.local"])
    outside = external_client(kubelet)
    check_records(outside)

    # Ending the bootstrap keeps the secrets and restarts nothing.
    names = ["corelog-cluster", "corelog-operator", "corelog-ca"]
    secrets = list(map(secret, names))
    helm("upgrade", "corelog")
    assert list(map(secret, names)) == secrets
    run(PACKAGING / "helm/rolling-restart", "corelog")
    assert kubelet.deletions == []
    check_canary(wait_for("the canary starts", lambda: kubelet.containers.get("corelog-canary-0")).address)
    check_monitoring(kubelet)
    if os.environ.get("CORELOG_LONG") != "1":
        return

    check_rolling_restart(kubelet, outside)

    # A bad setting stops one broker. After the correction, the script replaces only that one.
    helm("upgrade", "corelog", values={**VALUES, "settings": {"unknown": 1}})
    run("kubectl", "delete", "pod", "--wait=false", BROKERS[1])
    wait_for("the broker fails", lambda: BROKERS[1] in kubelet.containers and kubelet.containers[BROKERS[1]].process.poll())
    run("helm", "rollback", "corelog")
    kubelet.deletions.clear()
    run(PACKAGING / "helm/rolling-restart", "corelog")
    assert [name for name, _ in kubelet.deletions] == [BROKERS[1]], kubelet.deletions

    # All brokers restart at once with new addresses, and the first one has lost its volume.
    kubelet.stopped_nodes = ZONES
    run("kubectl", "delete", "pods", "--wait=false", "--grace-period=10", *BROKERS)
    wait_for("the brokers stop", lambda: not any(name in kubelet.containers for name in BROKERS))
    Path(f"data-{BROKERS[0]}").rename("lost")
    kubelet.stopped_nodes = []
    wait_until_ready(BROKERS)
    run(*inside(), "cluster", "wait")
    check_records(outside)


main(test)
