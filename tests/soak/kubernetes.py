"""A real Kubernetes API server on loopback, and a load that checks its objects and watches. It works with any store:

    with ApiServer(directory, ["http://127.0.0.1:2379"]) as server, Churn(server) as churn:
        churn.advance(500)
        ...  # Faults.
        churn.advance(500)
        print(churn.check())

Call the server's `missing` first. Failures raise AssertionError.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import count, pairwise
from pathlib import Path
from random import Random
from typing import Any, Self

import requests

from ostraka.harness.cluster import HOST, MemberProcess, choose_addresses
from tests.certificates import Authority

PREFIX = Path(os.environ.get("OSTRAKA_TEST_KUBERNETES") or Path(__file__).resolve().parents[2] / "build" / "kubernetes")
MODULE_VERSION = "v0.37.4"  # Kubernetes 1.37. The next one needs Go 1.27.
MAX_WAIT = 180.0  # Seconds.
NAMES_PER_WRITER = 50


class ApiServer:
    """kube-apiserver, as new as conda-forge has it, without controllers and nodes. It compacts every ten seconds."""

    program = PREFIX / "bin" / "kube-apiserver"
    installer = "micromamba", "create", "-y", "-q", "-p", str(PREFIX), "-c", "conda-forge", "kubernetes-server"
    objects = "/api/v1/namespaces/{}/configmaps"
    kind = (("apiVersion", "v1"), ("kind", "ConfigMap"))

    @classmethod
    def missing(cls) -> str:
        """The reason why this server can't run here; "" if it can. Installs it in build/."""
        if cls.program.exists():
            return ""
        if not shutil.which(cls.installer[0]):
            return f"{cls.installer[0]} is not installed, and is needed to install Kubernetes"
        variables = os.environ | {"GOBIN": str(cls.program.parent), "CGO_ENABLED": "0"}
        has_failed = subprocess.run(cls.installer, env=variables, check=False).returncode
        return "Kubernetes can't be installed: see above" if has_failed else ""

    def __init__(self, directory: Path, stores: Sequence[str], flags: Sequence[str] = ()) -> None:
        """`stores`: the client URLs of etcd or Ostraka."""
        self._authority = Authority(directory)
        self._login = tuple(map(str, self._authority.issue("admin", organization="system:masters")))
        self.process = MemberProcess(self.program.name, choose_addresses(1)[0], directory)
        self.url = f"https://{self.process.endpoint}"
        cert, key = self._authority.issue("server", [HOST])
        self._command = [
            *(str(self.program), f"--etcd-servers={','.join(stores)}", "--etcd-compaction-interval=10s"),
            *(f"--bind-address={HOST}", f"--advertise-address={HOST}", f"--secure-port={self.process.address.client}"),
            *(
                f"--tls-cert-file={cert}",
                f"--tls-private-key-file={key}",
                f"--client-ca-file={self._authority.ca_file}",
            ),
            *self._own_flags(cert, key),
            *flags,
        ]

    def _own_flags(self, cert: Path, key: Path) -> list[str]:
        return [
            *(f"--service-account-key-file={cert}", f"--service-account-signing-key-file={key}"),
            *(f"--service-account-issuer={self.url}", "--service-cluster-ip-range=192.0.2.0/24"),
            *("--endpoint-reconciler-type=none", "--anonymous-auth=false"),
        ]

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as failed:
            failed.callback(self.process.kill)
            self.process.launch(self._command)
            self.until(self._is_ready, "the API server is ready")
            failed.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()

    def _is_ready(self) -> bool:
        with contextlib.suppress(requests.RequestException), self.session() as session:
            return all(session.get(self.url + path, timeout=5).ok for path in ("/readyz", "/api/v1/namespaces/default"))
        return False

    def session(self) -> requests.Session:
        """A client with all permissions."""
        session = requests.Session()
        session.trust_env, session.verify = False, str(self._authority.ca_file)
        session.cert = self._login
        return session

    def until(self, condition: Callable[[], bool], what: str, seconds: float = MAX_WAIT) -> None:
        deadline = time.monotonic() + seconds
        while not condition():
            assert self.process.pid and time.monotonic() < deadline, f"still not: {what}\n{self.process.log_tail()}"
            time.sleep(0.25)


class CustomResourceServer(ApiServer):
    """The part of a newer Kubernetes that serves custom resources. It has the same storage layer, but no events."""

    program = PREFIX.with_name(f"{PREFIX.name}-{MODULE_VERSION}") / "apiextensions-apiserver"
    installer = "go", "install", f"k8s.io/apiextensions-apiserver@{MODULE_VERSION}"
    objects = "/apis/example.org/v1/namespaces/{}/things"
    kind = (("apiVersion", "example.org/v1"), ("kind", "Thing"))

    def _own_flags(self, cert: Path, key: Path) -> list[str]:
        """It insists on the address of a main server, so it gets its own."""
        cluster = {"server": self.url, "certificate-authority": str(self._authority.ca_file)}
        user = {"client-certificate": self._login[0], "client-key": self._login[1]}
        parts = {"cluster": cluster, "user": user, "context": {"cluster": "own", "user": "own"}}
        content = {f"{kind}s": [{"name": "own", kind: part}] for kind, part in parts.items()}
        (file := cert.with_name("kubeconfig")).write_text(json.dumps(content | {"current-context": "own"}))
        plugins = [f"{verb}Admission{kind}" for verb in ("Mutating", "Validating") for kind in ("Webhook", "Policy")]
        return [
            *[f"--{use}kubeconfig={file}" for use in ("", "authentication-", "authorization-")],
            *("--authentication-skip-lookup", "--enable-priority-and-fairness=false"),
            f"--disable-admission-plugins=NamespaceLifecycle,{','.join(plugins)}",
        ]

    def _is_ready(self) -> bool:
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        spec = {"group": "example.org", "scope": "Namespaced", "names": {"plural": "things", "kind": "Thing"}}
        spec["versions"] = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
        definition = {"metadata": {"name": "things.example.org"}, "spec": spec}
        with contextlib.suppress(requests.RequestException), self.session() as session:
            session.post(
                f"{self.url}/apis/apiextensions.k8s.io/v1/customresourcedefinitions", json=definition, timeout=5
            )
            return session.get(self.url + self.objects.format("default"), timeout=5).ok
        return False


class Churn:
    """Writers that create, replace and delete objects, and a watch of them that never lists again."""

    def __init__(self, server: ApiServer, writers: int = 4, pause: float = 0.02) -> None:
        """`pause`: seconds between two writes of a writer."""
        self._server, self._url, self._pause = server, server.url + server.objects.format("default"), pause
        self._stop_writing, self._stop_watching = threading.Event(), threading.Event()
        self.acknowledged: list[tuple[float, tuple[str, str]]] = []  # The time, and the change: see `_change`.
        self.failures = 0
        self.events: list[tuple[str, Any]] = []
        version = self._list()[1]
        self._threads = ThreadPoolExecutor(writers + 1)
        self._watcher = self._threads.submit(self._watch, version)
        self._writers = [self._threads.submit(self._write, number) for number in range(writers)]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stop_writing.set()
        self._stop_watching.set()
        self._threads.shutdown()

    def advance(self, writes: int) -> None:
        """Wait for this number of further acknowledged writes."""
        wanted = len(self.acknowledged) + writes
        self._until(lambda: len(self.acknowledged) >= wanted, f"{writes} further writes")

    def check(self) -> str:
        """End the load, and return a summary. The watch must have each write once, in order, and agree with a list."""
        self._stop_writing.set()
        for writer in self._writers:
            writer.result()
        written = {change for _, change in self.acknowledged}
        self._until(lambda: written <= {_change(*each) for each in self.events[:]}, "the watch has each write")
        self._until(lambda: self._watched() == self._list()[0], "the watch and a list have the same objects")
        versions = [int(each["metadata"]["resourceVersion"]) for _, each in self.events]
        assert versions == sorted(set(versions)), "the watch has events twice, or out of order"
        assert len(versions) <= len(written) + self.failures, "the watch has changes that no writer has made"
        pause = max(later - earlier for earlier, later in pairwise(sorted(at for at, _ in self.acknowledged)))
        return f"{len(written)} writes, {self.failures} failed, {len(versions)} events; longest pause {pause:.2f} s"

    def _until(self, condition: Callable[[], bool], what: str) -> None:
        threads = (self._watcher, *self._writers)  # `result` raises the error of a thread.
        self._server.until(lambda: any(each.result() for each in threads if each.done()) or condition(), what)

    def _watched(self) -> dict[str, Any]:
        last = {each["metadata"]["name"]: (kind, each) for kind, each in self.events[:]}
        return {name: (each["metadata"], each["data"]) for name, (kind, each) in last.items() if kind != "DELETED"}

    def _list(self) -> tuple[dict[str, Any], str]:
        """All objects, and the list's version. A list may come from a cache, so each object is read from the store."""
        with self._server.session() as session:
            listed = session.get(self._url, timeout=60).json()
            names = [each["metadata"]["name"] for each in listed["items"]]
            stored = {name: session.get(f"{self._url}/{name}", timeout=60).json() for name in names}
        objects = {name: (each["metadata"], each.get("data")) for name, each in stored.items()}
        return objects, listed["metadata"]["resourceVersion"]

    def _write(self, writer: int) -> None:
        rng, known, uncertain, numbers = Random(writer), {}, set(), count()
        with self._server.session() as session:
            while not self._stop_writing.wait(self._pause):
                name = f"w{writer}-{rng.randrange(NAMES_PER_WRITER)}"
                url, data = f"{self._url}/{name}", {"number": str(next(numbers)), "padding": "x" * 1000}
                old = known.get(name)
                if old is None:
                    method, url, body = "POST", self._url, dict(self._server.kind, metadata={"name": name}, data=data)
                elif rng.random() < 0.2:
                    method, body = "DELETE", {"preconditions": {"resourceVersion": old["metadata"]["resourceVersion"]}}
                else:
                    method, body = "PUT", old | {"data": data}
                reply = session.request(method, url, json=body, timeout=MAX_WAIT)
                if reply.ok:
                    known[name] = new = None if method == "DELETE" else reply.json()
                    self.acknowledged.append((time.monotonic(), _change("" if new else "DELETED", new or old)))
                    uncertain.discard(name)
                    continue
                self.failures += 1
                if reply.status_code in (404, 409):
                    assert name in uncertain, f"{name} differs from its last acknowledged write: {reply.text}"
                    found = session.get(f"{self._url}/{name}", timeout=MAX_WAIT)
                    known[name] = found.json() if found.ok else None
                uncertain.add(name)

    def _watch(self, version: str) -> None:
        follow(self._server, self._url, version, self.events, self._stop_watching)


def follow(
    server: ApiServer, url: str, version: str, events: list[tuple[str, Any]], stop: threading.Event, seconds: int = 3
) -> None:
    """Append all changes after this version to `events`, without listing again. `seconds`: of each call."""
    with server.session() as session:
        while not stop.is_set():
            query = {"watch": "1", "resourceVersion": version, "timeoutSeconds": str(seconds)}
            with session.get(url, params=query, stream=True, timeout=seconds + MAX_WAIT) as reply:
                assert reply.ok, f"the watch can't continue: {reply.text}"
                for event in map(json.loads, reply.iter_lines(None)):
                    assert event["type"] != "ERROR", f"the watch can't continue: {event['object']}"
                    events.append((event["type"], event["object"]))
                    version = event["object"]["metadata"]["resourceVersion"]


def _change(kind: str, changed: Any) -> tuple[str, str]:
    """Identifies a change. The reply to a deletion has no version."""
    return changed["metadata"]["uid"], kind if kind == "DELETED" else changed["metadata"]["resourceVersion"]
