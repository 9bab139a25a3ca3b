"""Runs the steps of conf/packaging/Containerfile without a runtime, and queries the broker.

Each stage is a folder, the local Rust toolchain replaces the build image, and a chroot replaces the
container.
"""

import json
import os
import re

from harness import ROOT, admin, linux, web
from harness.processes import Server, run, shell
from harness.waiting import patiently

ARGUMENTS = dict(PROFILE="dev")
BUILD_SECONDS = 3600


class Stage:
    """The files of a stage. `settings` has the text of the steps that only describe the image."""

    def __init__(self, root):
        self.root = root
        self.variables = dict(os.environ)
        self.settings = dict(WORKDIR="/")

    def path(self, place):
        return self.root / os.path.join(self.settings["WORKDIR"], place).lstrip("/")

    def copy(self, text):
        pattern = r"(?:--from=(\S+) )?(?:--chown=(\S+) )?(\S+) (\S+)"
        stage, owner, source, target = re.fullmatch(pattern, text).groups()
        self.path(target).parent.mkdir(parents=True, exist_ok=True)
        run(
            "cp",
            "-aT",
            self.root.parent / (stage or "context") / source.lstrip("/"),
            self.path(target),
        )
        if owner:
            run("chown", "-R", owner, self.path(target))

    def perform(self, step, text):
        match step:
            case "ARG":
                name, _, default = text.partition("=")
                self.variables[name] = ARGUMENTS.get(name, default)
            case "COPY":
                self.copy(text)
            case "RUN":
                shell(
                    f"set -o pipefail; {text}",
                    cwd=self.path("."),
                    env=self.variables,
                    timeout=BUILD_SECONDS,
                )
            case "VOLUME":
                assert self.path(text).is_dir()
            case _:
                assert step in ["WORKDIR", "USER", "ENTRYPOINT", "CMD", "EXPOSE"]
                self.settings[step] = text
                self.path(".").mkdir(parents=True, exist_ok=True)


def build(top):
    (top / "context").mkdir()
    shell(f"tar c --exclude-from=.dockerignore . | tar x -C '{top}/context'", cwd=ROOT)
    for step, text in re.findall(
        r"(?m)^(\w+) (.*)", (ROOT / "conf/packaging/Containerfile").read_text()
    ):
        print(step, text)
        if step == "FROM":
            stage = Stage(top / (text.partition(" AS ")[2] or "image"))
        else:
            stage.perform(step, text)
    return stage


def test_the_image_serves(out):
    image = build(out / "store")
    entry_point = json.loads(image.settings["ENTRYPOINT"])
    program = ["chroot", f"--userspec={image.settings['USER']}", image.root, *entry_point]
    with linux.private_namespaces():
        # A container runtime would provide these files.
        shell(
            """mkdir dev proc; cp -a /dev/*random dev; mount -t proc proc proc
                 echo 127.0.0.1 broker >etc/hosts""",
            cwd=image.root,
        )
        broker = Server([*program, *json.loads(image.settings["CMD"])], out / "broker.log").start()
        broker.wait_for_output("serving clients")
        patiently(lambda: web.get("http://127.0.0.1:5557/readyz"))
        print(patiently(lambda: run(*program, "status", "--namesrv", "broker:9876")))
        for port in image.settings["EXPOSE"].split():
            admin.connect(f"127.0.0.1:{port}").close()
        print(run(image.path(entry_point[0]), "bench", "produce", "--warm-up", 0, "-d", "1s"))
