"""An ext4 file system on the modelled cloud volume of disk.c."""

import contextlib
import fcntl
import os
import struct
import tempfile
from pathlib import Path

from .builds import CC
from .processes import Server, run
from .waiting import patiently

IOPS = 3000
BYTES_PER_SECOND = 125 << 20
# FUSE and the loop device add the rest of a millisecond.
LATENCY_US = 800
BLOCK_BYTES = 4096
# A loop device keeps the settings of its previous user, such as requests of at most 4 KiB.
QUEUE_SETTINGS = dict(max_sectors_kb=256, read_ahead_kb=128, nomerges=0)
FIBMAP = 1


def evict(path):
    """Drops the contents of the files below a folder from the page cache. Inodes stay cached."""
    run("sync", "--file-system", path)
    for folder, _, names in os.walk(path):
        for name in names:
            with contextlib.suppress(FileNotFoundError), open(f"{folder}/{name}", "rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


class Disk(contextlib.ExitStack):
    """A volume that has no delays until `throttle`. End its users before leaving the context."""

    def __init__(self, latency_us=LATENCY_US):
        super().__init__()
        self.latency_us = latency_us

    def mount(self, home, saved_image=None):
        """Mounts an empty file system, or a copy of a saved image, at `self.path`."""
        self.attach(home, saved_image)
        run("mount", "-o", "noatime", self.device, self.path)
        self.callback(run, "umount", self.path)
        self.callback(self.throttle, False)

    def attach(self, home, saved_image=None):
        """Creates the block device `self.device` with its file system, but does not mount it."""
        model = home / "model"
        if not model.exists():
            run(
                *CC,
                "-I/usr/include/fuse3",
                "-o",
                model,
                Path(__file__).with_suffix(".c"),
                "-lfuse3",
                "-lm",
            )
        work = Path(self.enter_context(tempfile.TemporaryDirectory(dir=home)))
        fuse = work / "fuse"
        self.path = work / "files"
        self.image = work / "image"
        run("mkdir", fuse, self.path)
        if saved_image:
            run("cp", "--sparse=always", saved_image, self.image)
        else:
            run(
                "mkfs.ext4",
                "-q",
                "-m",
                0,
                "-b",
                BLOCK_BYTES,
                "-E",
                "lazy_itable_init=0,lazy_journal_init=0",
                self.image,
                "32G",
            )
        # In its own session, the model survives Ctrl-C and can serve the unmount.
        command = [model, fuse, self.image, IOPS, BYTES_PER_SECOND, self.latency_us]
        self.callback(Server(command, work / "log", nice=-10).start().kill)
        self.control = patiently(lambda: os.open(fuse / "control", os.O_RDWR), 10)
        self.callback(run, "umount", "--lazy", fuse)
        self.callback(os.close, self.control)
        self.device = run(
            "losetup", "--find", "--show", "--direct-io=on", fuse / "disk"
        ).stdout.strip()
        self.callback(run, "losetup", "--detach", self.device)
        for name, value in QUEUE_SETTINGS.items():
            setting = Path("/sys/block", Path(self.device).name, "queue", name)
            self.callback(setting.write_text, setting.read_text())
            setting.write_text(str(value))

    def throttle(self, is_on=True):
        os.write(self.control, b"%d" % is_on)

    def stats(self):
        names = ["reads", "read_bytes", "writes", "written_bytes", "busy_seconds"]
        return dict(zip(names, struct.unpack("5d", os.pread(self.control, 40, 0))))

    def save(self, file):
        """Copies the image. The volume must not be in use."""
        run("mount", "-o", "remount,ro", self.path)
        run("cp", "--sparse=always", self.image, f"{file}.tmp")
        os.rename(f"{file}.tmp", file)

    def damage(self, path, block):
        """Overwrites a block of a file on the device, beneath the page cache."""
        with open(path, "rb") as file, open(self.image, "r+b") as image:
            [physical] = struct.unpack("i", fcntl.ioctl(file, FIBMAP, struct.pack("i", block)))
            assert physical, f"{path} has no block {block}"
            os.pwrite(image.fileno(), b"?" * BLOCK_BYTES, physical * BLOCK_BYTES)
