"""A process of the shop, which tests start, call and kill."""

import json
import os
import socket
import subprocess
import sys
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from urllib.parse import urlencode

FIRST_VERSION = Path(__file__).parent


class Replica:
    def __init__(self, endpoints, version=FIRST_VERSION):
        self.socket = socket.create_server(("127.0.0.1", 0))
        self.environment = os.environ | {"OSTRAKA_ENDPOINTS": ",".join(endpoints)}
        self.orders = []  # The orders in its answers.
        self.start(version)

    def start(self, version=FIRST_VERSION):
        port = self.socket.fileno()
        command = [sys.executable, "-m", "uvicorn", "app:app", "--fd", str(port), "--log-level", "warning"]
        self.process = subprocess.Popen(command, cwd=version, env=self.environment, pass_fds=[port])

    def kill(self):
        self.process.kill()
        self.process.wait()

    def close(self):
        self.kill()
        self.socket.close()

    def get(self, path, **query):
        """The status and the body of the answer."""
        with closing(HTTPConnection(*self.socket.getsockname(), 60)) as connection:
            connection.request("GET", f"{path}?{urlencode(query)}")
            response = connection.getresponse()
            return response.status, json.load(response)

    def post(self, path, **body):
        """The status of the answer. None: there is none."""
        with suppress(OSError, HTTPException), closing(HTTPConnection(*self.socket.getsockname(), 60)) as connection:
            connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
            response = connection.getresponse()
            if (path, response.status) == ("/orders", 200):
                self.orders.append(json.load(response))
            return response.status
