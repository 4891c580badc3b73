"""The lab in which the reader writes Raft: see docs/start/write_raft.md. The reader's file imports only this module.

- `skeleton`  the file that the reader fills in
- `member`    its base class
- `replica`   makes an engine of it: tokens, forwarding and effects
- `grader`    runs the stages, and explains a failure
- `view`      shows a run on the labs' page, with the `picture` of its events; `server` serves it
- `process`   runs the `file` in a `worker` process, with a limit of real time
"""

from ostraka.labs.raft.member import Entry, Message, RaftMember
from ostraka.labs.raft.replica import make_engine

__all__ = ["Entry", "Message", "RaftMember", "make_engine"]
