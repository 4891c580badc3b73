"""The reasons for which a test gives a client more than its default timeout. All values are seconds."""

DURING_FAULTS = 30
"""Members are killed, paused, replaced or short of resources, so a call may wait for several elections."""

WHILE_STARTING = 60
"""A call waits for nodes or groups that are still starting."""

FOR_BULK_WORK = 60
"""A call moves much data, or queues behind many others, so its time depends on the machine."""

FOR_HASHING = 60
"""A call hashes passwords, which is slow by design."""

NEVER_REACHED = 1000
"""The test shows that something else than the timeout ends the call."""
