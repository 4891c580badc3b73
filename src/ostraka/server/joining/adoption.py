"""Adoption of a data directory that `etcdutl snapshot restore` has made: the first start converts it.

etcd's files are in the folder `member`. It is renamed before the conversion, and again after it. So the next start
repeats a conversion that was interrupted, and can tell it from a new `member` that was put beside Ostraka's files.
"""

from __future__ import annotations

import os
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ostraka.backup.restoring.new_directory import is_unfinished
from ostraka.errors import ConfigurationError, WrongIdentity
from ostraka.server.basics.config import ServerConfig
from ostraka.storage.table.table import STORE_DIRECTORY
from ostraka.system.files import replace, sync_directory
from ostraka.text import escaping_logger

if TYPE_CHECKING:
    from ostraka.backup.restoring.etcd_directory import RestoredMember

_OF_ETCD: Final = "member"
_CONVERTING: Final = "member.converting"
_CONVERTED: Final = "member.converted"
_DATABASE: Final = "snap/db"

log = escaping_logger("ostraka.server")


def has_etcd_data(data_dir: Path) -> bool:
    """True if the directory has data of an etcd that is not converted yet."""
    return any(os.path.isdir(data_dir / name / "snap") for name in (_OF_ETCD, _CONVERTING))


def check_etcd_data(config: ServerConfig) -> None:
    """Refuse the data of an etcd that can't be converted. It changes nothing.

    Raises WrongIdentity unless etcdutl has just restored it; ConfigurationError, StorageError, OSError.
    """
    if _needs_conversion(config.data_dir):
        _restored_member(config)


def adopt_etcd_data(config: ServerConfig) -> None:
    """Convert the data of an etcd in the data directory, if there is any. Raises as `check_etcd_data`."""
    directory = config.data_dir
    if not has_etcd_data(directory):
        return
    if _needs_conversion(directory):
        _convert(config)
    replace(directory / _CONVERTING, directory / _CONVERTED)
    log.warning("the data that etcdutl has restored is converted: %s can be deleted", directory / _CONVERTED)


def _folder_of_etcd(directory: Path) -> Path:
    return directory / (_OF_ETCD if (directory / _OF_ETCD).exists() else _CONVERTING)


def _needs_conversion(directory: Path) -> bool:
    """False if only the last renaming is missing. Raises WrongIdentity if there is earlier data, too."""
    if (directory / _OF_ETCD).exists():
        for other in (STORE_DIRECTORY, _CONVERTING, _CONVERTED):
            if (directory / other).exists():
                raise WrongIdentity(
                    f"{directory} holds the data of an etcd in `{_OF_ETCD}`, and earlier data in `{other}`: to start "
                    f"with the former, move everything else away; otherwise move `{_OF_ETCD}` away; nothing was changed"
                )
    return is_unfinished(directory) or not (directory / STORE_DIRECTORY).exists()


def _restored_member(config: ServerConfig) -> RestoredMember:
    from ostraka.backup.etcd_file.bbolt import BboltFile  # Few members need these modules.
    from ostraka.backup.restoring.etcd_directory import SAVE_ADVICE, restored_member

    folder = _folder_of_etcd(config.data_dir)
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
    return restored


def _convert(config: ServerConfig) -> None:
    from ostraka.backup.etcd_file.bbolt import BboltFile
    from ostraka.server.joining.restore import convert_etcd_member

    restored = _restored_member(config)
    replace(_folder_of_etcd(config.data_dir), config.data_dir / _CONVERTING)
    sync_directory(config.data_dir)
    with closing(BboltFile(config.data_dir / _CONVERTING / _DATABASE)) as file:
        convert_etcd_member(config, file, restored)
