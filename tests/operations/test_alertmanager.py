"""Prometheus and Alertmanager, set up by the manual, say which node is down and what to do.

Only the addresses and the waiting times differ from the manual and the shipped rules.
"""

import json
import re
import subprocess
import threading
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
import yaml
from tests.cluster.nodes import nodes_in, until
from tests.manual import FENCE, section

from tallystick_cluster.layout import free_addresses

pytestmark = [pytest.mark.operations, pytest.mark.cluster, pytest.mark.extended]
DEPLOY = Path(__file__).parents[2] / "deploy/prometheus"
ALONE = "--storage.path=notifications", "--cluster.listen-address="


@contextmanager
def webhook():
    """Yields a receiver's URL, and the list of the alerts that it gets."""
    alerts = []

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            alerts.extend(json.loads(body)["alerts"])
            self.send_response(200)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Receiver) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/", alerts
        finally:
            server.shutdown()


def write_settings(directory, targets, manager, receiver):
    blocks = FENCE.findall(section("operations/monitoring.md", "Alerts"))
    alerting, routing = (text for language, text in blocks if language == "yaml")
    prometheus = yaml.safe_load(alerting.replace("localhost:9093", manager))
    prometheus["global"] = {"scrape_interval": "1s", "evaluation_interval": "1s"}
    prometheus["scrape_configs"] = [
        {"job_name": "tallystick-node", "static_configs": [{"targets": targets}]}
    ]
    alertmanager = yaml.safe_load(routing.replace("https://pager.example.com/hook", receiver))
    alertmanager["route"] |= {"group_wait": "0s", "group_interval": "1s"}
    rules = re.sub(r"(?m)^( +for:) \w+$", r"\1 6s", (DEPLOY / "alerts.yml").read_text())
    (directory / "alerts.yml").write_text(rules)
    (directory / "prometheus.yml").write_text(json.dumps(prometheus))
    (directory / "alertmanager.yml").write_text(json.dumps(alertmanager))


def test_a_notification_names_the_node_and_a_cure_that_ends_it(tmp_path):
    manager, prometheus = free_addresses(2)
    with nodes_in(tmp_path) as nodes, webhook() as (receiver, alerts), ExitStack() as stack:
        nodes.start()
        nodes.ready()
        targets = [each.metrics for each in nodes.layout.nodes]
        write_settings(tmp_path, targets, manager, receiver)
        for program, settings, address, *options in (
            ("prometheus-alertmanager", "alertmanager.yml", manager, *ALONE),
            ("prometheus", "prometheus.yml", prometheus, "--storage.tsdb.path=series"),
        ):
            options += [f"--config.file={settings}", f"--web.listen-address={address}"]
            process = subprocess.Popen([program, *options, "--log.level=warn"], cwd=tmp_path)
            stack.callback(stack.enter_context(process).kill)

        def notified(status):
            down = (each for each in alerts if each["labels"]["alertname"] == "TallystickNodeDown")
            return [each["annotations"] for each in down if each["status"] == status]

        nodes.kill(2)
        until(lambda: notified("firing"), "the notification", 120)
        text = notified("firing")[0]
        assert text["summary"] == f"Node {targets[1]} does not respond."
        assert "start it again" in text["description"]
        nodes.start(2)
        until(lambda: notified("resolved"), "its end", 120)
        assert {each["summary"] for each in notified("firing")} == {text["summary"]}
