"""Paths that users give."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from ostraka.errors import ConfigurationError

CONFIG_DIR: Final = "${config-dir}"  # In a configuration file, this stands for the directory of the file.
NEEDS_BOTO3: Final = "s3:// needs Ostraka's extra `s3`: install it with `pip install boto3`"
S3_ENCRYPTION: Final = "OSTRAKA_S3_ENCRYPTION"  # An environment variable, like the other settings of S3.

# One slash is enough, since `Path` merges two. One letter is not, since it is a drive of Windows.
_URL: Final = re.compile(r"""[\s"']*([a-z][a-z0-9+.-]+:(?=[/\\])|s3:)""", re.IGNORECASE)


def s3_encryption(environment: Mapping[str, str]) -> dict[str, str]:
    """The parameters with which uploads ask S3 to encrypt them. Raises ConfigurationError."""
    text = environment.get(S3_ENCRYPTION, "")
    if not text:
        return {}
    match = re.fullmatch(r"AES256|(aws:kms|aws:kms:dsse)(?:,([!-~]+))?", text)
    if match is None:
        raise ConfigurationError(f"${S3_ENCRYPTION}: give AES256, aws:kms, or aws:kms,KEY with the id of a KMS key")
    return {"ServerSideEncryption": match[1] or text} | ({"SSEKMSKeyId": match[2]} if match[2] else {})


def without_blanks(text: str) -> str:
    """The text without white space and invisible characters at its ends."""
    return re.sub(r"^[\s\u200b\ufeff]+|[\s\u200b\ufeff]+$", "", text)


def spelling_doubt(text: str, source: str) -> str:
    """The reason why a path does not lead where it seems to, with the remedy; "" if there is none."""
    if text != without_blanks(text):
        return f"{source} is {text!r}: remove the blanks around it"
    if text.startswith("~"):
        return f"{source} is {text!r}, and only a shell knows ~: give the whole path"
    return ""


def empty_doubt(source: str) -> str:
    """The reason why an empty setting may be a mistake, with the remedy."""
    return f"{source} has no value, as from an unset variable: give one, or leave the setting out"


def is_url(given: str) -> bool:
    return _URL.match(given) is not None


def parse_s3_url(given: str, option: str) -> tuple[str, str] | None:
    """The bucket and the prefix of a URL; None for a path. Raises ConfigurationError."""
    if given and "://" not in given and not is_url(given):
        return None
    # Other programs take credentials in the URL. Here they would be printed, and become part of the objects' names.
    if match := re.fullmatch(r"[sS]3://([\w.-]+)(/[^?]*|)", given):
        return match[1], match[2].strip("/")
    raise ConfigurationError(
        f"{option}: give a directory, or s3://BUCKET/PREFIX without `?` and credentials: the store's settings belong "
        "in $AWS_ENDPOINT_URL, $AWS_ACCESS_KEY_ID and $AWS_SECRET_ACCESS_KEY"
    )


def require_local(given: str, option: str = "the path") -> str:
    """Return a path. Raises ConfigurationError for a URL, which the system would take for a folder such as `s3:`."""
    if match := _URL.match(given):  # The error omits the rest, which may have a password.
        raise ConfigurationError(
            f"{option} begins with {match[1]!r} like a URL, but must be local: only backups of a cluster can use S3. "
            "For a local folder with such a name, give its absolute path"
        )
    return given
