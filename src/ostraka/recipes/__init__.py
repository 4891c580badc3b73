"""Ready solutions on top of `ostraka.client`. They work with Ostraka and with etcd.

Each class for asyncio, such as `AsyncLock`, has a version for threads, such as `Lock`.

- `locks`          locks, read-write locks, semaphores, and elections of a leader
- `barriers`       barriers, and double barriers
- `queue`          queues whose items return if their worker dies; with `queue_keys` and `queue_worker`
- `periodic`       jobs that run once for each due time; with `schedules`
- `counter`        counters
- `registry`       the running instances of a service
- `configuration`  settings, with callbacks for changes
- `saga`           work that crosses systems, as steps that can be undone; with the modules `saga_…`
- `blocking`       the versions for threads
- `clients`        checks that a recipe gets the right kind of client
- `user_calls`     runs the functions of steps and items; with `child_processes`
- `base`, `mirror` parts that the recipes share
"""

from ostraka.recipes.barriers import AsyncBarrier, AsyncDoubleBarrier
from ostraka.recipes.blocking import (
    Barrier,
    Configuration,
    Counter,
    DoubleBarrier,
    Election,
    Item,
    JobRun,
    Lock,
    PeriodicJob,
    Queue,
    ReadWriteLock,
    Registration,
    Registry,
    Semaphore,
)
from ostraka.recipes.configuration import AsyncConfiguration
from ostraka.recipes.counter import AsyncCounter
from ostraka.recipes.locks import AsyncElection, AsyncLock, AsyncReadWriteLock, AsyncSemaphore
from ostraka.recipes.mirror import Change
from ostraka.recipes.periodic import AsyncJobRun, AsyncPeriodicJob
from ostraka.recipes.queue import AsyncItem, AsyncQueue, FailedItem
from ostraka.recipes.registry import AsyncRegistration, AsyncRegistry, Instance
from ostraka.recipes.saga import Impossible, RunDetails, RunStatus, Saga, Step, StepDefinition

__all__ = [
    "AsyncBarrier",
    "AsyncConfiguration",
    "AsyncCounter",
    "AsyncDoubleBarrier",
    "AsyncElection",
    "AsyncItem",
    "AsyncJobRun",
    "AsyncLock",
    "AsyncPeriodicJob",
    "AsyncQueue",
    "AsyncReadWriteLock",
    "AsyncRegistration",
    "AsyncRegistry",
    "AsyncSemaphore",
    "Barrier",
    "Change",
    "Configuration",
    "Counter",
    "DoubleBarrier",
    "Election",
    "FailedItem",
    "Impossible",
    "Instance",
    "Item",
    "JobRun",
    "Lock",
    "PeriodicJob",
    "Queue",
    "ReadWriteLock",
    "Registration",
    "Registry",
    "RunDetails",
    "RunStatus",
    "Saga",
    "Semaphore",
    "Step",
    "StepDefinition",
]
