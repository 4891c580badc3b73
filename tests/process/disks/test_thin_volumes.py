"""A real process on a full thinly provisioned volume. Writes acknowledged afterwards survive a power cut.

The volume is a loop device over a sparse file, in a file system that becomes full before the volume does. Only root can
make one, so other users skip the test.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from ostraka.client import Client
from ostraka.errors import OstrakaError
from ostraka.harness.cluster import Cluster
from ostraka.system.files import free_bytes
from tests.conftest import size
from tests.process.conftest import COMMAND, STEADY
from tests.process.recorder import until

pytestmark = pytest.mark.slow


SIZE = 200 << 20  # Bytes of the volume.
PAGE_KIB = 4
_SHUT_DOWN = 0x8004587D  # EXT4_IOC_SHUTDOWN: the file system writes nothing more to the volume.
_WITHOUT_ITS_LOG = 2


def run(*command: str | Path) -> str:
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()


class Volume:
    """A volume that is mounted at `path`. Its size is `SIZE`, but after `fill` the storage behind it is smaller."""

    def __init__(self, path: Path, pool: Path, stack: contextlib.ExitStack) -> None:
        self.path = path
        self._ballast = pool / "ballast"
        for directory in (path, pool):
            directory.mkdir()
        run("mount", "-t", "tmpfs", "-o", f"size={SIZE + (32 << 20)}", "ostraka-test", pool)
        stack.callback(run, "umount", "--lazy", pool)
        image = pool / "image"
        image.touch()
        os.truncate(image, SIZE)
        run("mkfs.ext4", "-q", "-b", f"{PAGE_KIB << 10}", "-m", "0", "-J", "size=4", image)
        with image.open("r+b") as file:  # Blocks that are written now stay allocated. `fstrim` releases the others.
            os.posix_fallocate(file.fileno(), 0, SIZE)
        self.device = run("losetup", "--find", "--show", image)
        stack.callback(run, "losetup", "--detach", self.device)
        # The loop driver reports a partly written request as complete, so no request is larger than a page.
        Path(f"/sys/block/{Path(self.device).name}/queue/max_sectors_kb").write_text(f"{PAGE_KIB}")
        self.mount()
        stack.callback(run, "umount", "--lazy", path)
        run("fstrim", path)
        (path / "lost+found").rmdir()

    def mount(self) -> None:
        run("mount", self.device, self.path)

    def fill(self) -> None:
        """Fill the storage behind the volume with another file. The volume's file system does not notice it."""
        with self._ballast.open("wb") as file:
            while free := free_bytes(self._ballast.parent):
                try:
                    os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, free)
                except OSError as error:
                    if error.errno != errno.ENOSPC:  # ENOSPC: the volume has taken some of this space meanwhile.
                        raise

    def extend(self) -> None:
        self._ballast.unlink()

    def cut_power(self) -> None:
        """Lose the kernel's cache, and with it all data that did not reach the volume."""
        directory = os.open(self.path, os.O_RDONLY)
        fcntl.ioctl(directory, _SHUT_DOWN, struct.pack("I", _WITHOUT_ITS_LOG))
        os.close(directory)


@pytest.fixture
def thin(tmp_path: Path) -> Iterator[tuple[Cluster, Volume]]:
    """One node with its data directory on such a volume."""
    if size(1) > 1:
        pytest.skip("one of several gets back from the others what it lost")
    with contextlib.ExitStack() as stack:
        cluster = Cluster(tmp_path / "cluster", 1, command=COMMAND, flags=STEADY)
        try:
            volume = Volume(cluster.nodes[0].data, tmp_path / "pool", stack)
        except (OSError, subprocess.CalledProcessError) as error:
            pytest.skip(f"there are no loop devices, or no ext4, for us here: {error}")
        stack.callback(cluster.stop)
        cluster.start()
        yield cluster, volume


def test_what_is_acknowledged_after_a_failed_sync_survives_a_power_cut(thin: tuple[Cluster, Volume]) -> None:
    """The kernel caches pages that the volume refused as if they were written, so a restarted process reads them."""
    cluster, volume = thin
    node = cluster.nodes[0]
    value = os.urandom(100_000)
    acknowledged: list[str] = []

    def put(key: str) -> bool:
        with contextlib.suppress(OstrakaError):
            client.put(key, value)
            acknowledged.append(key)
            return True
        return False

    with Client(cluster.endpoints) as client:
        assert put("first")
        volume.fill()
        until(lambda: not put(f"until it is full {len(acknowledged)}"), "the volume is full", cluster)
        assert node.pid is not None, "it starts again by itself"
        volume.extend()
        until(lambda: put("afterwards"), "it serves again", cluster)
        assert all(put(f"afterwards {number}") for number in range(5))
        volume.cut_power()
        node.kill()
        run("umount", volume.path)
        volume.mount()
        cluster.launch(node)
        cluster.await_ready()
        assert [key for key in acknowledged if client.get(key) is None] == []
