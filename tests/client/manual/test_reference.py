"""The reference of the docs site shows the texts of the blocking classes, instead of links to those for asyncio."""

import inspect

from docs.blocking_reference import _without_asyncio, full_text

from ostraka.client import AsyncClient, AsyncCollection, Client, Collection, Transaction
from ostraka.connecting import ClientOptions


def shown(described):
    return full_text(described, inspect.getdoc(described) or "")


def test_the_client_explains_each_of_its_arguments():
    text = full_text(Client, inspect.getdoc(Client.__init__))
    assert [name for name in inspect.signature(Client).parameters if f"`{name}`" not in text] == []


def test_no_method_of_the_client_refers_to_asyncio():
    methods = {name: each for name, each in inspect.getmembers(Client) if not name.startswith("_")}
    assert [name for name, each in methods.items() if "async" in shown(each).lower() or "await " in shown(each)] == []


def test_a_text_has_the_shared_part_once_and_keeps_its_own():
    assert "Raises Conflict" in shown(Transaction)
    assert shown(Client.transaction).count('seats = int(t.get("seats").value)') == 1
    assert "`prev_kv`" in shown(Client.watch) and "created when this returns" in shown(Client.watch)


def test_texts_for_asyncio_stay_the_same():
    assert shown(AsyncClient.transaction) == inspect.getdoc(AsyncClient.transaction)


def test_an_editor_shows_the_whole_text_of_a_blocking_collection():
    """Editors read the source, in which a reference would be all that they show."""
    names = [name for name in vars(AsyncCollection) if not name.startswith("_")]
    pairs = [(Collection, AsyncCollection), (Client.collection, AsyncClient.collection)]
    for blocking, original in pairs + [(getattr(Collection, name), getattr(AsyncCollection, name)) for name in names]:
        assert _without_asyncio(inspect.getdoc(original)) in _without_asyncio(inspect.getdoc(blocking)), blocking


def test_the_options_of_connect_are_those_of_the_client():
    _, *parameters = inspect.signature(AsyncClient).parameters.values()
    declared = {name: each.__forward_arg__ for name, each in ClientOptions.__annotations__.items()}
    assert declared == {each.name: each.annotation for each in parameters}
