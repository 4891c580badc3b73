"""The conditions under which a cluster bootstraps and grows, and its first calls."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

DEFAULT_ELECTION_TIMEOUT, MAX_ELECTION_TIMEOUT = 1000, 10_000  # Milliseconds.
NAME = "first"  # Of the key, user, role and keyspace that the first calls create.
BUCKET = "first-bucket"


@dataclass(frozen=True)
class Bootstrap:
    election_timeout: int = DEFAULT_ELECTION_TIMEOUT
    absent_member: int | None = None  # The index of an initial member that starts only after the first calls.
    loses_joiner: bool = False  # True if an added member dies while it joins.

    @classmethod
    def draw(cls, rng, size):
        """Half of the seeds keep the default timeout, since most faults are too short for a long one to expire."""
        timeout = rng.randint(DEFAULT_ELECTION_TIMEOUT, MAX_ELECTION_TIMEOUT)
        return cls(
            election_timeout=rng.choice([DEFAULT_ELECTION_TIMEOUT, timeout]),
            absent_member=rng.choice([None, rng.randrange(size)]),
            loses_joiner=rng.random() < 0.4,
        )


def call_concurrently(functions, *arguments):
    """In a sequence, the first call's wait for the cluster would hide that the others can't wait."""
    with ThreadPoolExecutor(len(functions)) as threads:
        for call in [threads.submit(function, *arguments) for function in functions]:
            call.result()
