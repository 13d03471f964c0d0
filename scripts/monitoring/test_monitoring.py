"""Runs the queries of the dashboard and the alerts in a Prometheus that scrapes a real broker.

scripts/package/check.sh runs this, with both programs on PATH.
"""

import json
import re
import socket
import ssl
import subprocess
import tempfile
import time
import tomllib
import unittest
import urllib.parse
import urllib.request
from pathlib import Path

import paho.mqtt.client as paho
import yaml

HERE = Path(__file__).parent
VARIABLES = {"$job": "bifro-uring", "$node": ".*", "$__rate_interval": "1m"}
# Some metrics exist only with a cluster, a certificate, a quota, a queue or a session that fills up.
NODE = """
node.cores = 1
store.ranges = 1
log.level = "error"
admin.bind = "{admin}"
cluster.bind = "127.0.0.1:0"
tenant_defaults.inbox_messages_max = 4
tenant_defaults.quota.total_connections = 10
[[queue]]
name = "jobs"
filters = ["jobs/#"]
[[listener]]
protocol = "tls"
bind = "{mqtt}"
tls = {{ certificate = "tls.crt", key = "tls.key" }}
"""


def free_address():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return f"127.0.0.1:{server.getsockname()[1]}"


def load(name):
    return yaml.safe_load((HERE / name).read_text())


def alerts():
    return {rule["alert"]: rule["expr"] for group in load("alerts.yml")["groups"] for rule in group["rules"]}


class Files(unittest.TestCase):
    def test_every_alert_is_tested_and_documented(self):
        for path in (HERE / "alerts.test.yml", HERE / "../../docs/monitoring.md"):
            self.assertEqual(set(re.findall(r"Bifro[A-Z][a-z]\w+", path.read_text())), set(alerts()), path)

    def test_examples_scrape_the_default_admin_endpoint(self):
        admin = tomllib.loads((HERE / "../../cmd/node.toml").read_text())["admin"]["bind"]
        telegraf = tomllib.loads((HERE / "telegraf.conf").read_text())
        self.assertEqual(telegraf["inputs"]["prometheus"][0]["urls"], [f"http://{admin}/metrics"])
        for config in (load("prometheus.yml"), load("otel-collector.yml")["receivers"]["prometheus"]["config"]):
            self.assertEqual(config["scrape_configs"][0]["static_configs"], [{"targets": [admin]}])


class Queries(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.dir = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        admin, mqtt, cls.prometheus = free_address(), free_address(), free_address()
        certificate = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout tls.key -out tls.crt"
        subprocess.run(certificate.split(), cwd=cls.dir, check=True, capture_output=True)
        (cls.dir / "node.toml").write_text(NODE.format(admin=admin, mqtt=mqtt))
        config = (HERE / "prometheus.yml").read_text().replace("127.0.0.1:9091", admin).replace("15s", "1s")
        (cls.dir / "prometheus.yml").write_text(config)
        (cls.dir / "alerts.yml").write_text((HERE / "alerts.yml").read_text())
        cls.start("bifro-uring --config node.toml")
        cls.start(
            "prometheus --config.file prometheus.yml --storage.tsdb.path tsdb --log.level error "
            f"--web.listen-address {cls.prometheus}"
        )
        cls.wait_for("bifro_certificate_expires_in_seconds")
        cls.start(f"bifroctl sub --insecure -H {mqtt} -t test")
        cls.leave_filling_session(mqtt)
        # A rate needs two samples.
        cls.wait_for("sum_over_time(bifro_sessions[1m]) >= 2")
        cls.wait_for("count_over_time(bifro_queue_messages[1m]) >= 2")

    @classmethod
    def leave_filling_session(cls, mqtt):
        host, port = mqtt.split(":")
        client = paho.Client(paho.CallbackAPIVersion.VERSION2, "away", clean_session=False)
        client.tls_set(cert_reqs=ssl.CERT_NONE)
        client.on_connect = lambda *_: client.subscribe("mail", qos=1)
        client.on_subscribe = lambda *_: client.disconnect()
        client.connect(host, int(port))
        client.loop_forever()
        for _ in range(3):
            subprocess.run(f"bifroctl pub --insecure -H {mqtt} -t mail -m hello -q 1".split(), check=True)
        cls.wait_for("bifro_session_fill_ratio")

    @classmethod
    def start(cls, command):
        process = cls.enterClassContext(subprocess.Popen(command.split(), cwd=cls.dir))
        cls.addClassCleanup(process.kill)

    @classmethod
    def query(cls, expression):
        for name, value in VARIABLES.items():
            expression = expression.replace(name, value)
        url = f"http://{cls.prometheus}/api/v1/query?query={urllib.parse.quote(expression)}"
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=10) as response:
            return json.load(response)["data"]["result"]

    @classmethod
    def wait_for(cls, expression):
        for _ in range(300):
            try:
                if cls.query(expression):
                    return
                problem = "no data"
            except OSError as error:
                problem = error
            time.sleep(0.2)
        raise TimeoutError(f"{expression}: {problem}")

    def test_every_panel_has_data(self):
        queries = [target["expr"] for panel in load("dashboard.json")["panels"] for target in panel.get("targets", [])]
        self.assertTrue(queries)
        self.assertEqual([query for query in queries if not self.query(query)], [])

    def test_every_alert_has_data_and_no_false_one_fires(self):
        for name, expression in alerts().items():
            # With `bool` a comparison keeps its series, so an empty result means a wrong metric or label.
            self.assertTrue(self.query(re.sub(r" (<|>|>=|==) ", r" \1 bool ", expression)), name)
        self.assertEqual(self.query('ALERTS{alertstate="firing",alertname!="BifroSessionFilling"}'), [])
