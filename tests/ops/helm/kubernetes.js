// Test fixture: Kubernetes on a private network. etcd, the API server, the controllers, the scheduler
// and kube-proxy are real. A kubelet would change settings of the host, so this file replaces it: it
// runs each pod as a process in namespaces, probes it, and reports its status. It also publishes the
// DNS names of Services and endpoints.

import assert from "node:assert/strict";
import { generateKeyPairSync, randomUUID } from "node:crypto";
import { once } from "node:events";
import fs from "node:fs";
import http from "node:http";
import { json } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { PROGRAM, ROOT, patiently } from "../group.js";
import { Network, SUBNET } from "../network.js";

export const CHART = `${ROOT}conf/helm`;
export const VALUES = `${ROOT}tests/ops/helm/values.yaml`;
export const CORE = "/api/v1/namespaces/shop";

// Resolves to the output of a command that must succeed.
export async function output(command) {
  const { status, text } = await command;
  assert.equal(status, 0, text);
  return text;
}

// Expands the variables of a container.
export function environment(container, metadata, ip) {
  const fields = { "metadata.name": metadata.name, "status.podIP": ip };
  for (const [label, value] of Object.entries(metadata.labels)) fields[`metadata.labels['${label}']`] = value;
  const env = {};
  for (const { name, value, valueFrom } of container.env) {
    env[name] = value?.replace(/\$\((\w+)\)/g, (text, other) => env[other] ?? text) ?? fields[valueFrom.fieldRef.fieldPath];
  }
  return env;
}

export const portOf = (pod, name) => pod.spec.containers[0].ports.find(port => port.name === name).containerPort;

export class Kubernetes extends Network {
  // The running pods by name.
  pods = new Map();
  // For each pod that was stopped: its name, and the number of ready pods that its group kept.
  stops = [];
  lastAddress = 128;

  kubectl = (...args) => output(this.client("kubectl", this.kubeconfig, `--cache-dir=${this.dir}/cache`, ...args));
  helm = (...args) => output(this.client("env", `KUBECACHEDIR=${this.dir}/cache`, "helm", this.kubeconfig, ...args));

  async api(path, method = "GET", body = undefined) {
    const headers = { "content-type": method === "PATCH" ? "application/merge-patch+json" : "application/json" };
    const [response] = await once(http.request({ socketPath: `${this.dir}/api`, path, method, headers }).end(JSON.stringify(body)), "response");
    const object = await json(response);
    assert.ok(response.statusCode < 300, `${method} ${path}: ${object.message}`);
    return object;
  }

  async secret({ name, key }) {
    return Buffer.from((await this.api(`${CORE}/secrets/${name}`)).data[key], "base64").toString();
  }

  file(name, content) {
    fs.writeFileSync(`${this.dir}/${name}`, content, { mode: 0o600 });
    return `${this.dir}/${name}`;
  }

  daemon(program, ...args) {
    this.start("nsenter", ["--net", "--target", this.dns.pid, program, ...args], `${this.dir}/${program}.log`);
  }

  // Starts the cluster, and runs its pods until `steps` ends.
  async during(steps) {
    await this.ready;
    await this.startApiServer();
    await this.createResources();
    const common = [this.kubeconfig, "--leader-elect=false", "--secure-port=0"];
    this.daemon("kube-controller-manager", ...common, "--controllers=statefulset,endpointslice,disruption,serviceaccount,garbagecollector,persistentvolume-binder");
    this.daemon("kube-scheduler", ...common);
    await output(this.client("sh", "-ec", "echo 1 >/proc/sys/net/ipv4/ip_forward; ip route add default dev br0"));
    // The size of the conntrack table belongs to the host, and 0 leaves it unchanged.
    this.daemon("kube-proxy", this.kubeconfig, "--hostname-override=worker-0", "--proxy-mode=nftables", "--masquerade-all", "--conntrack-max-per-core=0", "--oom-score-adj=0");
    let isDone = false;
    const kubelet = async () => {
      for (; !isDone; await sleep(500)) {
        await Promise.all((await this.api(`${CORE}/pods`)).items.filter(pod => pod.spec.nodeName).map(pod => this.syncPod(pod)));
        await this.syncNames();
      }
    };
    await Promise.all([kubelet(), steps().finally(() => (isDone = true))]);
  }

  async startApiServer() {
    const token = randomUUID();
    const key = this.file("accounts.key", generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ type: "pkcs1", format: "pem" }));
    this.kubeconfig = `--kubeconfig=${this.file("kubeconfig", JSON.stringify({
      clusters: [{ name: "test", cluster: { server: "https://127.0.0.1:6443", "insecure-skip-tls-verify": true } }],
      users: [{ name: "test", user: { token } }],
      contexts: [{ name: "test", context: { cluster: "test", user: "test", namespace: "shop" } }],
      "current-context": "test",
    }))}`;
    this.daemon("etcd", `--data-dir=${this.dir}/etcd`);
    this.daemon("kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", `--cert-dir=${this.dir}`, `--advertise-address=${SUBNET}.1`,
      `--token-auth-file=${this.file("tokens", `${token},test,test`)}`, "--service-cluster-ip-range=10.96.0.0/24",
      "--service-account-issuer=https://test", `--service-account-key-file=${key}`, `--service-account-signing-key-file=${key}`,
      "--disable-admission-plugins=TaintNodesByCondition");
    this.daemon("kubectl", this.kubeconfig, "proxy", `--unix-socket=${this.dir}/api`);
    await patiently(() => this.api("/api/v1/namespaces/default/services/kubernetes"), 300e3);
  }

  // Creates the namespace, three workers, volumes, and the Prometheus Operator's kinds without schemas.
  async createResources() {
    await this.api("/api/v1/namespaces", "POST", { metadata: { name: "shop", labels: { "pod-security.kubernetes.io/enforce": "restricted" } } });
    for (const name of ["worker-0", "worker-1", "worker-2"]) {
      const status = { capacity: { cpu: "8", memory: "32Gi", pods: "10" }, addresses: [{ type: "InternalIP", address: `${SUBNET}.1` }] };
      await this.api("/api/v1/nodes", "POST", { metadata: { name, labels: { "kubernetes.io/hostname": name } }, status });
    }
    for (let at = 0; at < 10; at++) {
      const spec = { capacity: { storage: "100Gi" }, accessModes: ["ReadWriteOnce"], hostPath: { path: `${this.dir}/volume-${at}` } };
      await this.api("/api/v1/persistentvolumes", "POST", { metadata: { name: `volume-${at}` }, spec });
    }
    for (const kind of ["PodMonitor", "Probe", "PrometheusRule"]) {
      const [group, plural] = ["monitoring.coreos.com", `${kind.toLowerCase()}s`];
      const schema = { openAPIV3Schema: { type: "object", "x-kubernetes-preserve-unknown-fields": true } };
      const spec = { group, scope: "Namespaced", names: { kind, plural }, versions: [{ name: "v1", served: true, storage: true, schema }] };
      await this.api("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", "POST", { metadata: { name: `${plural}.${group}` }, spec });
    }
  }

  // Prepares a volume for the pod's fsGroup, and returns its directory.
  async volume(pod, name) {
    const { secret, persistentVolumeClaim: claim } = pod.spec.volumes.find(volume => volume.name === name);
    const dir = `${this.dir}/${secret ? pod.metadata.uid : (await this.api(`${CORE}/persistentvolumeclaims/${claim.claimName}`)).spec.volumeName}`;
    const grant = (path, mode) => {
      fs.chownSync(path, 0, pod.spec.securityContext.fsGroup);
      fs.chmodSync(path, mode);
    };
    fs.mkdirSync(dir, { recursive: true });
    grant(dir, secret ? 0o750 : 0o2770);
    for (const [key, value] of Object.entries(secret ? (await this.api(`${CORE}/secrets/${secret.secretName}`)).data : {})) {
      fs.writeFileSync(`${dir}/${key}`, value, "base64");
      grant(`${dir}/${key}`, secret.defaultMode);
    }
    return dir;
  }

  async startPod(pod) {
    const { containers: [container], securityContext: { runAsUser, runAsGroup, fsGroup } } = pod.spec;
    const [ip, mounts] = [`${SUBNET}.${++this.lastAddress}`, { "/run/quorumlog": PROGRAM }];
    for (const { name, mountPath } of container.volumeMounts) mounts[mountPath] = await this.volume(pod, name);
    const command = ["setpriv", `--reuid=${runAsUser}`, `--regid=${runAsGroup}`, `--groups=${fsGroup}`, "/run/quorumlog", ...container.args];
    this.pods.set(pod.metadata.name, { ...pod, ...this.container(pod.metadata.name, ip, environment(container, pod.metadata, ip), mounts, command) });
  }

  async stopPod(pod) {
    this.pods.delete(pod.name);
    const groupOf = ({ metadata }) => metadata.labels["quorumlog/group"];
    this.stops.push({ name: pod.name, kept: [...this.pods.values()].filter(other => other.isReady && groupOf(other) === groupOf(pod)).length });
    if (fs.existsSync(`/proc/${pod.pid}`)) await pod.kill("SIGTERM");
    await pod.vanish();
  }

  async probe(pod, { httpGet, tcpSocket }) {
    const port = portOf(pod, (httpGet ?? tcpSocket).port);
    const command = httpGet ? ["curl", "-sf", "--noproxy", "*", `http://${pod.ip}:${port}${httpGet.path}`] : ["bash", "-c", `: </dev/tcp/${pod.ip}/${port}`];
    return (await this.client("timeout", 5, ...command)).status === 0;
  }

  // A ready pod is not probed again, and a process that has exited is not restarted.
  async syncPod(object) {
    const { name, deletionTimestamp } = object.metadata;
    const pod = this.pods.get(name);
    if (deletionTimestamp) {
      if (pod) await this.stopPod(pod);
      return this.api(`${CORE}/pods/${name}?gracePeriodSeconds=0`, "DELETE");
    }
    if (!pod) return this.startPod(object);
    if (pod.isReady) return;
    const [{ startupProbe, readinessProbe, livenessProbe }] = pod.spec.containers;
    pod.isReady = (await this.probe(pod, startupProbe)) && (await this.probe(pod, readinessProbe)) && (await this.probe(pod, livenessProbe));
    const conditions = [{ type: "Ready", status: pod.isReady ? "True" : "False", lastTransitionTime: new Date() }];
    await this.api(`${CORE}/pods/${name}/status`, "PATCH", { status: { phase: "Running", podIP: pod.ip, podIPs: [{ ip: pod.ip }], conditions } });
  }

  async syncNames() {
    const names = {};
    for (const { metadata, spec } of (await this.api(`${CORE}/services`)).items) {
      if (spec.clusterIP !== "None") names[`${metadata.name}.shop.svc`] = [spec.clusterIP];
    }
    for (const { metadata, endpoints } of (await this.api("/apis/discovery.k8s.io/v1/namespaces/shop/endpointslices")).items) {
      for (const { hostname, addresses, conditions } of endpoints ?? []) {
        if (hostname && conditions.ready) names[`${hostname}.${metadata.labels["kubernetes.io/service-name"]}.shop.svc`] = addresses;
      }
    }
    if (JSON.stringify(names) !== JSON.stringify(this.names)) this.publish((this.names = names));
  }
}
