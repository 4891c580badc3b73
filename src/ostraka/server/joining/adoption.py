"""Adoption of a data directory that `etcdutl snapshot restore` has made: the first start converts it.

etcd's files are in the folder `member`. It is renamed before the conversion, and again after it. So the next start
repeats a conversion that was interrupted, and can tell it from a new `member` that was put beside Ostraka's files.
"""

from __future__ import annotations

import os
from contextlib import closing
from pathlib import Path
from typing import Final

from ostraka.backup.restoring.new_directory import is_unfinished
from ostraka.errors import ConfigurationError, WrongIdentity
from ostraka.server.basics.config import ServerConfig
from ostraka.storage.table.table import STORE_DIRECTORY
from ostraka.system.files import replace, sync_directory
from ostraka.text import escaping_logger

_OF_ETCD: Final = "member"
_CONVERTING: Final = "member.converting"
_CONVERTED: Final = "member.converted"
_DATABASE: Final = "snap/db"

log = escaping_logger("ostraka.server")


def has_etcd_data(data_dir: Path) -> bool:
    """True if the directory has data of an etcd that is not converted yet."""
    return any(os.path.isdir(data_dir / name / "snap") for name in (_OF_ETCD, _CONVERTING))


def adopt_etcd_data(config: ServerConfig) -> None:
    """Convert the data of an etcd in the data directory, if there is any.

    Raises WrongIdentity unless etcdutl has just restored it; ConfigurationError, StorageError, OSError.
    """
    directory = config.data_dir
    if not has_etcd_data(directory):
        return
    folder = directory / (_OF_ETCD if (directory / _OF_ETCD).exists() else _CONVERTING)
    if folder.name == _OF_ETCD:
        for other in (STORE_DIRECTORY, _CONVERTING, _CONVERTED):
            if (directory / other).exists():
                raise WrongIdentity(
                    f"{directory} holds the data of an etcd in `{_OF_ETCD}`, and earlier data in `{other}`: to start "
                    f"with the former, move everything else away; otherwise move `{_OF_ETCD}` away; nothing was changed"
                )
    if is_unfinished(directory) or not (directory / STORE_DIRECTORY).exists():
        _convert(config, folder)
    replace(directory / _CONVERTING, directory / _CONVERTED)
    log.warning("the data that etcdutl has restored is converted: %s can be deleted", directory / _CONVERTED)


def _convert(config: ServerConfig, folder: Path) -> None:
    from ostraka.backup.etcd_file.bbolt import BboltFile  # Few members need these modules.
    from ostraka.backup.restoring.etcd_directory import SAVE_ADVICE, restored_member
    from ostraka.server.joining.restore import convert_etcd_member

    with closing(BboltFile(folder / _DATABASE)) as file:  # Windows renames no folder with an open file.
        restored = restored_member(file, folder / "wal" if (folder / "wal").exists() else config.directories[-1])
    if restored is None:
        raise WrongIdentity(
            f"{config.data_dir} holds the data of an etcd. Ostraka starts with such data only directly after a "
            f"complete `etcdutl snapshot restore`, with the same --wal-dir. Otherwise {SAVE_ADVICE}; nothing was "
            "changed"
        )
    if config.engine.signs:
        raise ConfigurationError("--consensus pbft: a restore by etcdutl has no keys: use `ostraka snapshot restore`")
    replace(folder, config.data_dir / _CONVERTING)
    sync_directory(config.data_dir)
    with closing(BboltFile(config.data_dir / _CONVERTING / _DATABASE)) as file:
        convert_etcd_member(config, file, restored)
