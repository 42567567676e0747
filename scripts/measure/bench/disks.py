"""File systems that can hang: ext4 in an image file, frozen with FIFREEZE.

A process that waits for a frozen file system cannot be killed, so a job that is killed could never end. The runner
therefore gets a descriptor of each file system through a socket, and thaws it after the job.
"""

import fcntl
import os
import shutil
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from .job import Environment
from .network import run

FIFREEZE = 0xC0045877
FITHAW = 0xC0045878
IMAGE_BYTES = 2 << 30


class Disk:
    def __init__(self, env: Environment, path: Path) -> None:
        image = path.with_suffix(".img")
        with image.open("xb") as file:
            file.truncate(IMAGE_BYTES)
        run(["mkfs.ext4", "-q", image])
        path.mkdir()
        run(["mount", "-o", "loop", image, path])
        self._descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
        shutil.chown(path, env.settings.user)
        socket.send_fds(env.runner, [b"."], [self._descriptor])

    @contextmanager
    def hung(self) -> Iterator[None]:
        """Every write and fsync blocks meanwhile."""
        fcntl.ioctl(self._descriptor, FIFREEZE, 0)
        try:
            yield
        finally:
            fcntl.ioctl(self._descriptor, FITHAW, 0)


@contextmanager
def thawed_afterwards() -> Iterator[socket.socket]:
    """For the runner: the socket to which a job sends its file systems."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        try:
            yield theirs
        finally:
            ours.setblocking(False)
            with suppress(BlockingIOError):
                while descriptors := socket.recv_fds(ours, 1, 1)[1]:
                    # The call fails if the file system is not frozen.
                    with suppress(OSError):
                        fcntl.ioctl(descriptors[0], FITHAW, 0)
                    os.close(descriptors[0])
