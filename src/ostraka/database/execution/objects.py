"""The command that calls replicated objects."""

from __future__ import annotations

from ostraka.database import commands, error_messages
from ostraka.database.commands import Reply
from ostraka.database.execution.context import Context
from ostraka.errors import NewerFormat


def call(context: Context, command: commands.Calls) -> Reply:
    """Execute calls of replicated objects. Raises NewerFormat if this member's program lacks them."""
    try:
        if context.application is None:
            raise NewerFormat(
                "another member calls replicated objects, and this one has none: start it in the same program as "
                "the others, with ostraka.Node; nothing was changed"
            )
        return commands.CallsDone(context.application.execute(command.payload))
    except NewerFormat:
        if context.byzantine:  # A faulty member or client may have sent it, so it must not stop the others.
            return error_messages.UNKNOWN_COMMAND
        raise
