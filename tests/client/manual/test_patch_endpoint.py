"""The PATCH endpoint of the guide to collections, called through ASGI."""

import asyncio
import json
import runpy
from contextlib import closing

import pytest

from tests.releases import BLOCK, ROOT

pytestmark = [pytest.mark.medium, pytest.mark.real("FastAPI's threads")]


def call(app, method, path, body):
    """The status and the JSON of the response."""
    headers = [(b"content-type", b"application/json")]
    scope = {"type": "http", "method": method, "path": path, "query_string": b"", "headers": headers}
    sent = []

    async def receive():
        return {"type": "http.request", "body": json.dumps(body).encode()}

    async def send(message):
        sent.append(message)

    asyncio.run(app(scope, receive, send))
    return sent[0]["status"], json.loads(sent[1]["body"])


def test_it_stores_what_the_model_means(endpoint, is_etcd, tmp_path, caplog):
    if is_etcd:
        pytest.skip("etcd has no collections")
    page = (ROOT / "docs/reference/collections.md").read_text()
    [example] = [block for block in BLOCK.findall(page) if "@app." in block]
    (tmp_path / "app.py").write_text(example.replace("127.0.0.1:2379", endpoint))
    service = runpy.run_path(str(tmp_path / "app.py"))
    app, users = service["app"], service["users"]
    with closing(service["client"]):
        assert call(app, "POST", "/users", {"id": 1, "email": "ann@a.example", "displayName": "Ann"})[0] == 201
        assert call(app, "POST", "/users", {"id": 2, "email": "bob@a.example"})[0] == 201
        assert call(app, "POST", "/users", {"id": 3, "email": "Bob@a.example"})[0] == 409

        ann = {"id": 1, "email": "ann@b.example", "displayName": "Ann", "privacy": {"showEmail": False}}
        changed = (200, ann | {"domain": "b.example"})
        assert call(app, "PATCH", "/users/1", {"email": "Ann@B.example", "privacy": {"showEmail": False}}) == changed
        assert call(app, "PATCH", "/users/1", {}) == changed

        assert call(app, "PATCH", "/users/3", {"displayName": "Cy"})[0] == 404
        assert call(app, "PATCH", "/users/1", {"email": "BOB@a.example"})[0] == 409
        assert call(app, "PATCH", "/users/1", {"id": 2})[0] == 422
        assert call(app, "PATCH", "/users/1", {"email": "a" * 3000 + "@a.example"})[0] == 422
        status, response = call(app, "PATCH", "/users/1", {"email": "ann", "displayName": None})
        details = [(error["loc"], error["type"]) for error in response["detail"]]
        assert (status, details) == (422, [(["email"], "string_pattern_mismatch"), (["display_name"], "string_type")])
        assert users.find(email="ann@b.example") == [service["User"](**ann)]
    assert "validate_assignment" not in caplog.text
