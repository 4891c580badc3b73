"""The server's log: its format, and the streams and files that it is written to."""

from __future__ import annotations

import io
import json
import logging
import os
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from datetime import UTC, datetime
from typing import Any, Final

from ostraka.errors import ConfigurationError
from ostraka.server.basics.config import LogRotation
from ostraka.server.basics.log_rotation import FILE_MODE, RotatingFile, create_directory_of
from ostraka.system.files import open_file
from ostraka.text import escaping_logger, printable, printable_traceback, unescaped_message

CONSOLE_FORMAT: Final = "%(asctime)s %(levelname)s %(name)s: %(message)s"
FORMATS: Final = ("console", "json")
OPTIONS: Final = ("log_level", "log_format", "log_outputs")
# The outputs that are not files, each with its stream. systemd writes a service's stderr to the journal.
STREAMS: Final = {"stdout": "stdout", "stderr": "stderr", "default": "stderr", "systemd/journal": "stderr"}
ZAP_LEVELS: Final = {"WARNING": "warn", "CRITICAL": "fatal"}  # The names of levels that differ in etcd's log.

ready_log = escaping_logger("ostraka.ready")  # Its line appears at every log level, since scripts wait for it.


class ConsoleFormatter(logging.Formatter):
    """Formats each message as one line, whatever users' text it contains. The lines of a traceback are indented."""

    def formatMessage(self, record: logging.LogRecord) -> str:
        return printable(super().formatMessage(record))

    def formatException(self, ei: Any) -> str:
        return printable_traceback(super().formatException(ei))


class JsonFormatter(logging.Formatter):
    """Formats each message as one line of JSON, with the keys of etcd's log."""

    def format(self, record: logging.LogRecord) -> str:
        fields = {
            "level": ZAP_LEVELS.get(record.levelname, record.levelname.lower()),
            "ts": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z"),
            "logger": record.name,
            "msg": unescaped_message(record),
        }
        if record.exc_info:
            fields["stacktrace"] = self.formatException(record.exc_info)
        return json.dumps(fields)


def start(level: str, style: str, outputs: Sequence[str], rotation: LogRotation | None = None) -> None:
    """Write the log to these outputs: `STREAMS` or paths. Raises ConfigurationError."""
    logging.basicConfig(handlers=_handlers(style, outputs, rotation), level=level.upper(), force=True)
    logging.getLogger("uvicorn.error").setLevel(logging.ERROR)  # It logs whatever a client sends.
    logging.getLogger("hpack").setLevel(logging.INFO)  # Its debug messages contain the headers of all requests.
    ready_log.setLevel(logging.INFO)


def configure_embedded(
    stack: ExitStack,
    rotation: LogRotation | None,
    log_level: str = "",
    log_format: str = "",
    log_outputs: Sequence[str] = (),
) -> None:
    """Apply the given arguments of a `Node` to the logger `ostraka`, until the stack is closed.

    The program's other loggers stay as they are. Raises ConfigurationError.
    """
    logger = logging.getLogger("ostraka")
    if level := logging.getLevelNamesMapping().get(log_level.upper()):
        stack.callback(logger.setLevel, logger.level)
        logger.setLevel(level)
    elif log_level:
        logger.warning("log_level %r is ignored: give debug, info, warning or error", log_level)
    if log_format or log_outputs or (level and not logger.hasHandlers()):
        for handler in _handlers(log_format, log_outputs or ["default"], rotation):
            stack.callback(handler.close)
            stack.callback(logger.removeHandler, handler)
            logger.addHandler(handler)


def _handlers(style: str, outputs: Sequence[str], rotation: LogRotation | None) -> list[logging.Handler]:
    names = dict.fromkeys(STREAMS.get(output, output) for output in outputs)
    handlers = [_handler(name, rotation) for name in names]
    for handler in handlers:
        handler.setFormatter(JsonFormatter() if style == "json" else ConsoleFormatter(CONSOLE_FORMAT))
    return handlers


def _handler(output: str, rotation: LogRotation | None) -> logging.Handler:
    match output:
        case "stderr":
            return logging.StreamHandler(sys.stderr)
        case "stdout":
            return logging.StreamHandler(sys.stdout)
    try:
        if rotation is not None:
            create_directory_of(output)
        if not os.path.exists(output):
            os.close(open_file(output, os.O_WRONLY | os.O_CREAT, FILE_MODE))
        handler = logging.FileHandler(output, encoding="utf-8", errors="backslashreplace")
        if rotation is not None and os.path.isfile(output):  # A pipe or a device must keep its name.
            assert handler.stream is not None, "the handler has opened the file"
            handler.stream.close()
            handler.stream = io.TextIOWrapper(RotatingFile(output, rotation), handler.encoding, handler.errors)
        return handler
    except OSError as error:
        raise ConfigurationError(
            f"--log-outputs: {output} can't be written: {error.strerror}; give stderr, stdout or the path of a file"
        ) from error
