"""The data that each release has stored: one archive, named after its commit. The modules `make*` write the data.

`sqlite_format_1.tar.gz` has the first directory on SQLite. The archives of releases after 0.11.0 have their own.
`large_results.tar.gz` has one more directory of 76601742: see `make_large_results`.
"""

import atexit
import shutil
import tarfile
import tempfile
from functools import cache
from pathlib import Path


def _archive(release):
    return Path(__file__).with_name(f"{release}.tar.gz")


def _without_owner(member):
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    return member


def pack(release, folder):
    with tarfile.open(_archive(release), "w:gz") as archive:
        for path in sorted(folder.iterdir()):
            archive.add(path, path.name, filter=_without_owner)


@cache
def stored_by(release):
    """A folder with the release's data. Tests share it, so they must change only a copy."""
    folder = tempfile.mkdtemp(prefix=f"stored-{release}-")
    atexit.register(shutil.rmtree, folder)
    with tarfile.open(_archive(release)) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Python before 3.11.4 has no filters.
        archive.extractall(folder)
    return Path(folder)
