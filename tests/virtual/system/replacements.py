"""Redirects functions of the standard library to the running world.

Other real threads, such as those of pytest-xdist, still get the real functions. So does code that keeps a replacement
after the world's end.
"""

import sys
import threading
from contextlib import contextmanager
from functools import cache, partial
from types import FunctionType

IMPORTERS = ("ostraka", "threading", "queue", "random")  # These keep references, as by `from time import sleep`.


class ThisThread(threading.local):
    world = None


this_thread = ThisThread()
_attributes = []
_virtual_of, _real_of = {}, {}  # By the id of the counterpart.


def replace(owner, name, virtual):
    """Give an attribute this value while a world runs."""
    original = getattr(owner, name)
    _attributes.append((owner, name, original, virtual))
    _virtual_of[id(original)] = virtual
    _real_of[id(virtual)] = original


def replaces(owner, *names):
    """Decorate the replacement of these functions. Its first argument is the world.

    If it returns NotImplemented, the real function is called. That is also its attribute `real`.
    """

    def register(virtual):
        for name in names:
            if hasattr(owner, name):  # Systems and versions of Python differ.
                virtual.real = getattr(owner, name)
                replace(owner, name, redirected(virtual.real, virtual))
        return virtual

    return register


def redirected(real, virtual):
    def call(*arguments, **named):
        world = this_thread.world
        result = NotImplemented if world is None else virtual(world, *arguments, **named)
        return real(*arguments, **named) if result is NotImplemented else result

    return call


@contextmanager
def installed(world):
    assert this_thread.world is None, "only one world runs at a time"
    for owner, name, _, virtual in _attributes:
        setattr(owner, name, virtual)
    _exchange_references(_virtual_of)
    this_thread.world = world
    try:
        yield
    finally:
        this_thread.world = None
        _exchange_references(_real_of)
        for owner, name, original, _ in _attributes:
            setattr(owner, name, original)


def _exchange_references(counterparts):
    def exchanged(value):
        return counterparts.get(id(value), value)

    for module in [each for name, each in list(sys.modules.items()) if name.partition(".")[0] in IMPORTERS]:
        names, partials, functions = _references(module)
        for name in names:
            setattr(module, name, exchanged(getattr(module, name)))
        for each in partials:
            each.__setstate__((exchanged(each.func), each.args, each.keywords, None))
        for each in functions:
            each.__defaults__ = tuple(map(exchanged, each.__defaults__ or ()))
            each.__kwdefaults__ = {name: exchanged(value) for name, value in (each.__kwdefaults__ or {}).items()}


@cache
def _references(module):
    """A module's references to replaced functions: its variables, its partials, and functions with such defaults."""

    def is_replaced(value):
        return id(value) in _virtual_of or id(value) in _real_of

    def defaults(function):
        return *(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()

    values = list(vars(module).values())
    values += [method for each in values if isinstance(each, type) for method in vars(each).values()]
    return (
        [name for name, value in vars(module).items() if is_replaced(value)],
        [each for each in values if type(each) is partial and is_replaced(each.func)],
        [each for each in values if type(each) is FunctionType and any(map(is_replaced, defaults(each)))],
    )
