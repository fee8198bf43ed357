"""A read-only stand-in for the API server of Kubernetes, in which the chart can look up objects."""

import json
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any

Object = dict[str, Any]

# The kinds that the chart looks up or renders, by the version of their API.
KINDS = {
    "v1": ["Pod", "Service"],
    "apps/v1": ["StatefulSet"],
    "batch/v1": ["Job", "CronJob"],
    "policy/v1": ["PodDisruptionBudget"],
}


def prefix(version: str) -> str:
    return "/api/v1" if version == "v1" else f"/apis/{version}"


def discovery() -> dict[str, Object]:
    """Returns the documents from which a client learns the paths of the kinds, by their own paths."""
    groups = []
    documents: dict[str, Object] = {
        "/version": {"major": "1", "minor": "34", "gitVersion": "v1.34.0"},
        "/api": {"versions": ["v1"]},
    }
    for version, kinds in KINDS.items():
        resources = [{"name": f"{kind.lower()}s", "kind": kind, "namespaced": True} for kind in kinds]
        documents[prefix(version)] = {"groupVersion": version, "resources": resources}
        if group := version.rpartition("/")[0]:
            groups.append({"name": group, "versions": [{"groupVersion": version, "version": "v1"}]})
    return documents | {"/apis": {"groups": groups}}


def path_of(resource: Object) -> str:
    collection = f"{prefix(resource['apiVersion'])}/namespaces/default/{resource['kind'].lower()}s"
    return f"{collection}/{resource['metadata']['name']}"


def start_api(test: unittest.TestCase, objects: list[Object]) -> list[str]:
    """Serves what the list holds at each request, and returns the flags with which Helm asks here."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            documents = discovery() | {path_of(resource): resource for resource in objects}
            services = [resource for resource in objects if resource["kind"] == "Service"]
            listing = {"apiVersion": "v1", "kind": "ServiceList", "items": services}
            documents["/api/v1/namespaces/default/services"] = listing
            document = documents.get(self.path.partition("?")[0])
            if document is None:
                self.send_error(404)
                return
            self.send_response(200)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(document).encode())

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    Thread(target=server.serve_forever).start()
    test.addCleanup(server.server_close)
    test.addCleanup(server.shutdown)
    # An empty configuration keeps Helm away from the user's own clusters and credentials.
    Path("kubeconfig").touch(mode=0o600)
    return [
        "--kubeconfig=kubeconfig",
        f"--kube-apiserver=http://127.0.0.1:{server.server_port}",
        "--dry-run=server",
        "--disable-openapi-validation",
    ]
