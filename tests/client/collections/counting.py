"""Counts the requests of a blocking client."""

from contextlib import contextmanager


@contextmanager
def counted_requests(client):
    """A list that gets the path of each request in the block."""
    paths = []

    def on_attempt(endpoint, path, request, metadata):
        paths.append(path)
        return lambda outcome: None

    calls = client._wrapped._calls
    calls.on_attempt = on_attempt
    try:
        yield paths
    finally:
        calls.on_attempt = None
