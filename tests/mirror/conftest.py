"""As with the client's tests, a coroutine must leave no task running."""

from tests.client.conftest import pytest_pyfunc_call

__all__ = ["pytest_pyfunc_call"]
