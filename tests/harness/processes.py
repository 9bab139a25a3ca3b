"""Commands and servers. They inherit the environment, including TOKIO_WORKER_THREADS."""

import contextlib
import json
import os
import shlex
import subprocess
from pathlib import Path
from signal import SIGCONT, SIGKILL, SIGSTOP, SIGTERM

from .waiting import PATIENCE, wait_for_text

COMMAND_SECONDS = 900


class Ended(Exception):
    """A process has ended unexpectedly, so further attempts cannot succeed."""


class Output(str):
    """Both output streams of a finished command. It also has `status`, `stdout` and `stderr`."""

    def __new__(cls, done):
        output = super().__new__(cls, done.stdout + done.stderr)
        output.status = done.returncode
        output.stdout = done.stdout
        output.stderr = done.stderr
        return output

    def json(self):
        return json.loads(self.stdout)


def run(*command, status=0, input="", timeout=COMMAND_SECONDS, **options):
    """Runs a command, and asserts its exit status unless `status` is None. Returns an `Output`."""
    words = [str(word) for word in command]
    output = Output(
        subprocess.run(
            words, input=input, capture_output=True, errors="replace", timeout=timeout, **options
        )
    )
    assert status in (None, output.status), (
        f"{shlex.join(words)} exited with {output.status}:\n{output[-8000:]}"
    )
    return output


def shell(script, **options):
    return run("bash", "-ec", script, **options)


def quorumlog(words, *more, **options):
    """Runs the program under test. Only the first argument is split into words."""
    return run(os.environ["QUORUMLOG"], *words.split(), *more, **options)


class Server:
    """A process that can be restarted. It appends its output to the file `log`.

    `environment` adds to the inherited variables. A negative `nice` keeps a starting JVM from
    taking the server's CPU time, if the user is root. `options` go to `subprocess.Popen`.
    """

    def __init__(self, command, log, environment=None, nice=None, **options):
        self.command = command
        self.log = log
        self.environment = environment or {}
        self.nice = nice
        self.options = options
        self.process = None

    def start(self):
        priority = ["nice", "-n", self.nice] if self.nice and os.geteuid() == 0 else []
        variables = {name: str(value) for name, value in self.environment.items()}
        with open(self.log, "ab") as log:
            streams = dict(stdin=subprocess.PIPE, stdout=log, stderr=log)
            self.process = subprocess.Popen(
                [str(word) for word in [*priority, *self.command]],
                env=os.environ | variables,
                start_new_session=self.nice is not None,
                **streams | self.options,
            )
        if priority:
            # Linux may divide the CPU between process sessions first.
            with contextlib.suppress(OSError):
                Path(f"/proc/{self.pid}/autogroup").write_text(str(self.nice))
        return self

    @property
    def pid(self):
        return self.process.pid

    def is_running(self):
        return self.process is not None and self.process.poll() is None

    def require_running(self):
        if not self.is_running():
            raise Ended(f"the process of {self.log} has ended:\n{self.output()[-4000:]}")

    def output(self):
        return self.log.read_text(errors="replace")

    def wait_for_output(self, pattern, seconds=PATIENCE):
        wait_for_text(lambda: self.require_running() or self.output(), pattern, seconds)

    def wait(self, seconds=COMMAND_SECONDS):
        """Waits for the end of the process, and asserts that it has succeeded."""
        status = self.process.wait(seconds)
        assert status == 0, f"status {status}. {self.log} ends with:\n{self.output()[-8000:]}"

    def signal(self, number):
        self.process.send_signal(number)

    def kill(self, number=SIGKILL):
        """Ends the process, and returns its exit status."""
        self.signal(number)
        return self.process.wait(PATIENCE)

    def stop(self):
        return self.kill(SIGTERM)

    @contextlib.contextmanager
    def killed(self):
        self.kill()
        yield
        self.start()

    @contextlib.contextmanager
    def paused(self):
        self.signal(SIGSTOP)
        yield
        self.signal(SIGCONT)

    def mib(self, field="VmRSS"):
        """Returns a memory size from /proc/PID/status, in MiB."""
        status = Path(f"/proc/{self.pid}/status").read_text()
        return int(status.split(f"{field}:")[1].split()[0]) >> 10

    def descriptors(self):
        return len(os.listdir(f"/proc/{self.pid}/fd"))

    def cpu_seconds(self):
        ticks = Path(f"/proc/{self.pid}/stat").read_text().rsplit(")", 1)[1].split()[11:13]
        return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")


class LineReader(Server):
    """A running client whose standard output goes to a file beside its log."""

    def __init__(self, command, log, **options):
        self.lines = log.with_suffix(".lines")
        self.position = 0
        with open(self.lines, "wb") as lines:
            super().__init__(command, log, nice=0, stdout=lines, **options)
            self.start()

    def new_lines(self):
        """Returns the complete lines since the last call."""
        with open(self.lines, "rb") as lines:
            lines.seek(self.position)
            complete, end, _ = lines.read().rpartition(b"\n")
        self.position += len(complete + end)
        return complete.decode(errors="replace").split("\n")
