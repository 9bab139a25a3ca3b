// Runs the steps of conf/packaging/Containerfile without a container runtime, and queries the
// resulting broker. Each stage is a folder, the local Rust toolchain replaces the build image, and
// a chroot in a network namespace replaces the container. Run it as root:
//
//   node tests/ops/container.js [PROFILE=dev]

import { execFileSync } from "node:child_process";
import fs from "node:fs";
import path from "node:path";
import { OUT, ROOT, patiently, read, start, stopAll } from "./group.js";

const top = `${OUT}/container`;
const given = Object.fromEntries(process.argv.slice(2).map(pair => pair.split("=")));
const shell = (command, options, ...args) => execFileSync("bash", ["-eo", "pipefail", "-c", command, "bash", ...args], { stdio: "inherit", ...options });
let stage;
const inside = place => path.join(stage.root, path.resolve(stage.dir, place));

const STEPS = {
  FROM: text => (stage = { root: `${top}/${text.split(" AS ")[1] ?? "image"}`, dir: "/", env: { ...process.env } }),
  ARG(text) {
    const [name, value] = text.split("=");
    stage.env[name] = given[name] ?? value;
  },
  WORKDIR: text => fs.mkdirSync(inside((stage.dir = text)), { recursive: true }),
  COPY(text) {
    const [, from = "context", owner, source, target] = text.match(/^(?:--from=(\S+) )?(?:--chown=(\S+) )?(\S+) (\S+)$/);
    fs.cpSync(path.join(top, from, source), inside(target), { recursive: true });
    if (owner) shell('chown -R "$@"', {}, owner, inside(target));
  },
  RUN: text => shell(text, { cwd: inside("."), env: stage.env }),
  USER: text => (stage.user = text),
  ENTRYPOINT: text => (stage.program = JSON.parse(text)),
  CMD: text => (stage.args = JSON.parse(text)),
  EXPOSE: text => (stage.ports = text.split(" ")),
  VOLUME: text => fs.accessSync(inside(text)),
};

fs.rmSync(top, { recursive: true, force: true });
fs.mkdirSync(`${top}/context`, { recursive: true });
shell('tar c --exclude-from=.dockerignore . | tar x -C "$1"', { cwd: ROOT }, `${top}/context`);
for (const [line, step, text] of read("conf/packaging/Containerfile").matchAll(/^(\w+) (.*)/gm)) {
  console.log(line);
  STEPS[step](text);
}

// A container runtime would provide /dev, /proc and /etc/hosts.
shell("mkdir dev proc && cp -a /dev/*random dev && echo 127.0.0.1 broker > etc/hosts", { cwd: stage.root });
const prepare = 'ip link set lo up && mount -t proc proc "$0/proc" && exec "$@"';
const program = ["chroot", `--userspec=${stage.user}`, stage.root, ...stage.program];
const broker = start("unshare", ["--net", "--mount", "sh", "-c", prepare, stage.root, ...program, ...stage.args], `${top}/broker.log`);
const beside = (...command) => execFileSync("nsenter", ["--net", "--target", broker.pid, ...command], { stdio: "pipe" }).toString();
await patiently(() => {
  if (!read(`${top}/broker.log`).includes("serving clients")) throw new Error(read(`${top}/broker.log`));
  console.log(beside("curl", "--fail", "--noproxy", "*", "http://127.0.0.1:5557/readyz") + beside(...program, "status", "--namesrv", "broker:9876"));
});
for (const port of stage.ports) beside("bash", "-c", `: </dev/tcp/127.0.0.1/${port}`);
console.log(beside(inside(stage.program[0]), "bench", "produce", "--warm-up", 0, "-d", "1s"));
stopAll();
