"""A real Kubernetes control plane with three nodes, whose kubelets, DNS and node ports are imitated."""

import base64
import json
import os
import re
import ssl
import subprocess
import threading
import time
import traceback
import urllib.request
from pathlib import Path

from containers import GATEWAY, USER, Container, run, wait_for, write_file

SERVER, TOKEN, NAMESPACE = "https://127.0.0.1:6443", "token", "queue"
ZONES = ["north", "east", "south"]
CORE = f"/api/v1/namespaces/{NAMESPACE}"
# Like a kubelet's probes, requests do not verify certificates.
UNVERIFIED = ssl._create_unverified_context()
OPENER = urllib.request.build_opener(urllib.request.HTTPSHandler(context=UNVERIFIED))


def api(path, body=None, method=None):
    content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": content_type}
    request = urllib.request.Request(SERVER + path, body and json.dumps(body).encode(), headers, method=method)
    with OPENER.open(request, timeout=60) as response:
        return json.load(response)


def spawn(command):
    with open(f"{command.split()[0]}.log", "w") as log:
        subprocess.Popen(command.split(), stdout=log, stderr=log)


def start_control_plane():
    run("openssl", "genrsa", "-out", "accounts.key", "2048")
    Path("tokens.csv").write_text(f"{TOKEN},admin,admin,system:masters\n")
    write_file(Path("kubeconfig"), mode=0o600, data=json.dumps({
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [{"name": "test", "cluster": {"server": SERVER, "insecure-skip-tls-verify": True}}],
        "users": [{"name": "test", "user": {"token": TOKEN}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": NAMESPACE}}],
    }).encode())
    os.environ.update(KUBECONFIG=str(Path("kubeconfig").resolve()), HOME=os.getcwd())
    spawn("etcd --data-dir /run/etcd")
    spawn(f"""kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir certificates --advertise-address {GATEWAY}
        --token-auth-file tokens.csv --service-account-key-file accounts.key --service-account-signing-key-file accounts.key
        --service-account-issuer {SERVER} --service-cluster-ip-range 10.96.0.0/16 --disable-admission-plugins TaintNodesByCondition""")
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    wait_for("the API server is up", lambda: api("/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}}))
    flags = "--kubeconfig kubeconfig --leader-elect=false --secure-port 0"
    spawn(f"kube-scheduler {flags}")
    spawn(f"""kube-controller-manager {flags} --pvclaimbinder-sync-period 1s
        --controllers serviceaccount,statefulset,disruption,endpointslice,persistentvolume-binder""")
    api("/apis/storage.k8s.io/v1/storageclasses", {
        "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
        "provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer",
    })
    # The Prometheus Operator's kinds, without their schemas.
    for kind in ["ServiceMonitor", "PrometheusRule"]:
        plural, group = f"{kind.lower()}s", "monitoring.coreos.com"
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        api("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {"metadata": {"name": f"{plural}.{group}"}, "spec": {
            "group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        }})
    # The node of a zone has the zone's name, and two volumes.
    for zone in ZONES:
        labels = {"topology.kubernetes.io/zone": zone, "kubernetes.io/hostname": zone}
        capacity = {"cpu": "8", "memory": "32Gi", "pods": "10"}
        api("/api/v1/nodes", {"metadata": {"name": zone, "labels": labels}, "status": {"capacity": capacity}})
        on_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [zone]}]}
        for number in range(2):
            api("/api/v1/persistentvolumes", {"metadata": {"name": f"{zone}-{number}"}, "spec": {
                "capacity": {"storage": "1Ti"}, "accessModes": ["ReadWriteOnce"], "storageClassName": "local",
                "local": {"path": "/unused"}, "nodeAffinity": {"required": {"nodeSelectorTerms": [on_node]}},
            }})


def secret(name):
    return {key: base64.b64decode(value) for key, value in api(f"{CORE}/secrets/{name}")["data"].items()}


def project(directory, volume, group):
    """Writes the files of a projected volume."""
    for source in volume["sources"]:
        ((kind, reference),) = source.items()
        if kind == "secret":
            data = secret(reference["name"])
        else:
            data = {key: text.encode() for key, text in api(f"{CORE}/configmaps/{reference['name']}")["data"].items()}
        for item in reference.get("items") or [{"key": key, "path": key} for key in data]:
            write_file(directory / item["path"], data[item["key"]], volume["defaultMode"], group)


def create_container(pod):
    name, spec = pod["metadata"]["name"], pod["spec"]
    (container,), group = spec["containers"], spec["securityContext"]["fsGroup"]
    assert spec["securityContext"]["runAsUser"] == USER and not spec["enableServiceLinks"]
    volumes = {}
    for volume in spec["volumes"]:
        claim = volume.get("persistentVolumeClaim", {}).get("claimName")
        directory = volumes[volume["name"]] = Path(claim or f"{pod['metadata']['uid']}-{volume['name']}")
        if "projected" in volume:
            project(directory, volume["projected"], group)
        else:
            # As on a new file system.
            (directory / "lost+found").mkdir(0o700, parents=True, exist_ok=True)
            os.chown(directory, 0, group)
            directory.chmod(0o2775)
    environment = {}
    for variable in container.get("env", []):
        field = variable.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath")
        environment[variable["name"]] = {"metadata.name": name}[field] if field else variable["value"]
    arguments = [re.sub(r"\$\((\w+)\)", lambda match: environment[match[1]], it) for it in container["args"]]
    return Container(name, arguments, environment, {it["mountPath"]: volumes[it["name"]] for it in container["volumeMounts"]})


def container_port(pod, name):
    return next(port["containerPort"] for port in pod["spec"]["containers"][0]["ports"] if port["name"] == name)


def probe(pod, address, kind):
    if kind not in pod["spec"]["containers"][0]:
        return True
    request = pod["spec"]["containers"][0][kind]["httpGet"]
    url = f"{request['scheme'].lower()}://{address}:{container_port(pod, request['port'])}{request['path']}"
    try:
        with OPENER.open(url, timeout=5):
            return True
    except OSError:
        return False


class Kubelet:
    """Runs the scheduled pods, except those on `stopped_nodes`. It does not restart a container that exits."""

    def __init__(self, stopped_nodes):
        self.stopped_nodes = stopped_nodes
        self.containers = {}
        # The preStop hook of each pod that is being deleted, and the end of its grace period.
        self.stopping = {}
        self.hook_exit_codes = []
        # For each deleted pod, its name and the names of the brokers that were ready when it was told to stop.
        self.deletions = []
        threading.Thread(target=self.run, daemon=True).start()

    def run(self):
        while True:
            try:
                self.synchronize()
            except Exception:
                with open("kubelet.log", "a") as log:
                    traceback.print_exc(file=log)
            time.sleep(0.2)

    def synchronize(self):
        for pod in api(f"{CORE}/pods")["items"]:
            name, node = pod["metadata"]["name"], pod["spec"].get("nodeName")
            if "deletionTimestamp" in pod["metadata"]:
                self.stop(pod)
            elif node and node not in self.stopped_nodes:
                if name not in self.containers:
                    container = create_container(pod)
                    container.start()
                    # The stand-in for `kubectl exec` reads this file.
                    Path(f"{name}.exec").write_text("\n".join(container.command("corelog")[:-1]))
                    self.containers[name] = container
                self.report(pod, self.containers[name])
        hosts = {}
        for part in api(f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices")["items"]:
            service = f"{part['metadata']['labels']['kubernetes.io/service-name']}.{NAMESPACE}.svc.cluster.local"
            for endpoint in filter(lambda it: it["conditions"]["ready"], part["endpoints"] or []):
                hosts[f"{endpoint['hostname']}.{service}" if "hostname" in endpoint else service] = endpoint["addresses"][0]
        for container in self.containers.values():
            container.set_hosts(hosts)

    def report(self, pod, container):
        ready = container.process.poll() is None and probe(pod, container.address, "readinessProbe")
        if "podIP" not in pod["status"] or ready != is_ready(pod):
            conditions = [{"type": "Ready", "status": str(ready)}]
            status = {"phase": "Running", "podIP": container.address, "podIPs": [{"ip": container.address}], "conditions": conditions}
            api(f"{CORE}/pods/{container.name}/status", {"status": status}, "PATCH")

    def stop(self, pod):
        name = pod["metadata"]["name"]
        if container := self.containers.get(name):
            if name not in self.stopping:
                self.deletions.append((name, ready_brokers()))
                hook = pod["spec"]["containers"][0].get("lifecycle", {}).get("preStop")
                is_hooked = hook and container.process.poll() is None
                process = subprocess.Popen(container.command(*hook["exec"]["command"]) if is_hooked else ["true"])
                self.stopping[name] = (process, time.monotonic() + pod["metadata"]["deletionGracePeriodSeconds"])
            hook, deadline = self.stopping[name]
            if hook:
                if hook.poll() is None and time.monotonic() < deadline:
                    return
                hook.kill()
                self.hook_exit_codes.append(hook.wait())
                self.stopping[name] = (None, deadline)
                container.process.terminate()
            if container.process.poll() is None:
                return
            del self.stopping[name]
            del self.containers[name]
            run("ip", "-n", container.network, "link", "delete", "eth0")
        api(f"{CORE}/pods/{name}?gracePeriodSeconds=0", method="DELETE")


def is_ready(pod):
    conditions = pod["status"].get("conditions", [])
    return "deletionTimestamp" not in pod["metadata"] and any(it["type"] == "Ready" and it["status"] == "True" for it in conditions)


def ready_brokers():
    pods = api(f"{CORE}/pods?labelSelector=app.kubernetes.io/component%3Dbroker")["items"]
    return [pod["metadata"]["name"] for pod in pods if is_ready(pod)]
