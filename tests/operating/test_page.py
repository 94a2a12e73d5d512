"""Checks `quorate ui` in headless Chromium. With SCREENSHOTS=DIRECTORY, it saves each view."""

import base64
import json
import os
import signal
import tempfile
import time
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any
from unittest import mock
from urllib.parse import urlencode

from cluster import ClusterTest, free_address, program, until

MARKUP = "<img src=x onerror=\"document.title='run'\"><b>&amp;"
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def fetch(url: str, body: object = None, **options: object) -> tuple[int, str]:
    data = None if body is None else json.dumps(body).encode()
    try:
        with OPENER.open(urllib.request.Request(url, data, **options), timeout=60) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError:
        return 0, ""


class BrowserTest(ClusterTest):
    def setUp(self) -> None:
        super().setUp()
        self.page, self.url = self.start_page()
        address = free_address()
        port = address.split(":")[1]
        self.start([program("chromedriver", "chromium-driver"), f"--port={port}"], "driver")
        until("the driver", lambda: fetch(f"http://{address}/status")[0] == 200)
        flags = "headless disable-gpu disable-quic no-first-run disable-background-networking"
        flags += " disable-component-update disable-sync hide-scrollbars window-size=1280,900"
        flags += " no-sandbox" if os.geteuid() == 0 else ""
        arguments = [f"--{flag}" for flag in flags.split()]
        arguments.append(f"--user-data-dir={self.directory}/browser")
        options = {"binary": program("chromium", "chromium"), "args": arguments}
        wanted = {"goog:chromeOptions": options, "goog:loggingPrefs": {"browser": "SEVERE"}}
        self.session = f"http://{address}/session"
        self.session += "/" + self.call("", capabilities={"alwaysMatch": wanted})["sessionId"]
        self.addCleanup(fetch, self.session, method="DELETE")

    def call(self, command: str, **parameters: object) -> Any:  # noqa: ANN401 (any JSON)
        status, body = fetch(self.session + command, parameters)
        self.assertEqual(status, 200, body)
        return json.loads(body)["value"]

    def evaluate(self, expression: str) -> Any:  # noqa: ANN401 (any JSON)
        return self.call("/execute/sync", script=f"return {expression}", args=[])

    def visit(self, view: str, **query: str) -> None:
        self.call("/url", url=f"{self.url}{view}?{urlencode(query)}")

    def text(self, selector: str = "main") -> str:
        return self.evaluate(f"document.querySelector({json.dumps(selector)})?.innerText ?? ''")

    def count(self, selector: str) -> int:
        return self.evaluate(f"document.querySelectorAll({json.dumps(selector)}).length")

    def await_text(self, text: str, selector: str = "main") -> None:
        until(f"{text!r} in {selector}", lambda: text in self.text(selector))

    def screenshot(self, name: str) -> None:
        if not (directory := os.environ.get("SCREENSHOTS")):
            return
        for scheme in ("light", "dark"):
            features = [{"name": "prefers-color-scheme", "value": scheme}]
            cdp = "/goog/cdp/execute"
            self.call(cdp, cmd="Emulation.setEmulatedMedia", params={"features": features})
            height = min(self.evaluate("document.body.offsetHeight"), 1600)
            width = self.evaluate("innerWidth")
            clip = {"x": 0, "y": 0, "width": width, "height": height, "scale": 1}
            options = {"clip": clip, "captureBeyondViewport": True}
            image = self.call(cdp, cmd="Page.captureScreenshot", params=options)["data"]
            Path(directory, f"{name}-{scheme}.png").write_bytes(base64.b64decode(image))


class Page(BrowserTest):
    def test_takeovers_problems_and_stale_data_appear_without_a_reload(self) -> None:
        self.visit("")
        self.evaluate("window.isSamePage = true")
        self.await_text("No problems", "#problems")
        self.assertEqual(self.count(".grid i"), 12)
        until("runs", lambda: self.count(".timeline rect.ok") >= 6)

        self.say("set", "/test/hang-ingest", "web-2")
        self.await_text("on web-2", "#problems")
        self.say("set", "/test/fail-invoices", "the mail server refused the connection")
        self.await_text("the mail server", "#problems")
        self.assertEqual(self.count(".grid i.stalled"), 4)
        self.screenshot("jobs")
        self.say("rm", "/test/hang-ingest")
        self.say("rm", "/test/fail-invoices")

        def row() -> str:
            return next((line for line in self.text("#jobs").split("\n") if "/leader" in line), "")

        leader = self.holder("/leader")
        successor = self.job("/leader")["waiters"][0]["name"]
        self.instances[leader].kill()
        until("the takeover", lambda: successor in row().partition("next:")[0])
        self.await_text("does not answer", "#problems")
        self.instances[successor].kill()
        self.await_text("This data is stale", "#stale")
        self.assertIn("quorate_jobs_fresh 0", fetch(self.url + "metrics")[1])
        self.screenshot("stale")
        self.assertEqual(self.call("/se/log", type="browser"), [])
        self.page.kill()
        until("the banner", lambda: self.count("#offline:not([hidden])"))
        self.assertTrue(self.evaluate("window.isSamePage"))

    def test_each_view_has_its_subject(self) -> None:
        self.say("set", "/config/price", '{"cents": 1200}')
        self.say("set", "/cache/pages/home", "x" * 9000)
        self.say("drain", "web-3")
        leader = next(line for line in self.lines("members") if line["role"] == "leader")
        name = next(name for name in self.names if self.addresses[name] == leader["address"])
        self.instances[name].kill()
        self.instances[name] = self.start_instance(name)
        for view, query, text in [
            ("cluster", {}, "connection has closed"),
            ("instances", {}, "drained"),
            ("job", {"path": "/report"}, "waits 2"),
            ("job", {"path": "/invoices"}, "quorate schedule pause /invoices"),
            ("job", {"path": "/invoices"}, "done"),
            ("job", {"path": "/ingest"}, "member"),
            ("tree", {}, "cache"),
            ("tree", {"path": "/config/price", "value": ""}, '"cents": 1200'),
        ]:
            self.visit(view, **query)
            self.await_text(text)
            self.screenshot(view + query.get("path", "").replace("/", "-"))

    def test_a_phone_shows_the_holder_and_the_state_of_each_job(self) -> None:
        phone = {"width": 360, "height": 740, "deviceScaleFactor": 1, "mobile": True}
        self.call("/goog/cdp/execute", cmd="Emulation.setDeviceMetricsOverride", params=phone)
        self.say("set", "/test/fail-invoices", "the mail server refused the connection")
        self.visit("jobs")
        self.await_text("failed", "#jobs")
        self.screenshot("phone")
        cells = "[...document.querySelectorAll('#jobs .holder, #jobs .age, #jobs .badge')]"
        filled = f"{cells}.filter(cell => cell.textContent)"
        boxes = self.evaluate(f"{filled}.map(cell => cell.getBoundingClientRect().toJSON())")
        self.assertGreater(len(boxes), 4)
        for box in boxes:
            self.assertTrue(0 <= box["left"] < box["right"] <= phone["width"], box)
        self.assertLessEqual(self.evaluate("document.documentElement.scrollWidth"), phone["width"])

    def test_the_page_has_a_name_and_leaves_itself_out(self) -> None:
        until("its name", lambda: f"quorate ui (pid {self.page.pid})" in self.say("clients"))
        self.say("set", "/test/flood", "web-2")
        self.visit("instances")
        self.await_text(self.addresses["web-2"], "#clients")
        self.assertNotIn("quorate ui", self.text("#clients"))

    def test_ten_thousand_locks_and_partitions_fit(self) -> None:
        self.say("set", "/test/bulk", "web-1")
        self.visit("jobs")
        until("all", lambda: "of 10005" in self.text(".pages"), seconds=300)
        self.assertEqual(self.count("#jobs tbody tr"), 100)
        self.assertLess(self.count("*"), 5_000)
        self.screenshot("bulk")
        self.visit("jobs", q="/orders/9999")
        self.assertEqual(self.count("#jobs tbody tr"), 1)
        self.visit("job", path="/shards")
        until("all owners", lambda: self.count(".grid i:not(.vacant)") == 10_000, seconds=300)
        self.screenshot("bulk-partitions")


class Truth(BrowserTest):
    def member_with_role(self, role: str) -> str:
        member = next(line for line in self.lines("members") if line["role"] == role)
        return next(name for name in self.names if self.addresses[name] == member["address"])

    def test_a_hidden_election_disappears(self) -> None:
        self.visit("jobs")
        self.await_text("/leader", "#jobs")
        self.say("acl", "/leader", "world:anyone:cdwa")
        until("its end", lambda: "/leader" not in self.text())
        self.assertNotIn('path="/leader"', fetch(self.url + "metrics")[1])

    def test_a_frozen_follower_causes_no_election_and_a_dead_one_is_marked(self) -> None:
        name = self.member_with_role("voter")
        self.visit("cluster")
        self.await_text("Recent elections")
        elections = self.count("#elections li")
        self.instances[name].send_signal(signal.SIGSTOP)
        time.sleep(15)
        self.instances[name].send_signal(signal.SIGCONT)
        until("all instances", self.is_settled)
        self.visit("cluster")
        self.assertEqual(self.count("#elections li"), elections)
        self.assertNotIn("the leader was lost", self.text("#elections"))

        self.instances[name].kill()
        self.await_text(self.addresses[name], "#problems .badge")
        badges = self.evaluate("[...document.querySelectorAll('.badge.bad')].map(b => b.innerText)")
        for other in set(self.names) - {name}:
            self.assertNotIn(self.addresses[other], " ".join(badges))

    def test_commands_ranges_errors_and_the_filter_are_exact(self) -> None:
        for query in "WEB-2", "web-2 ", str(self.instances["web-2"].pid):
            self.visit("instances", q=query)
            self.await_text("web-2")
            self.assertNotIn("web-3", self.text("table"))
        self.visit("job", path="/ingest")
        until("the ranges", lambda: self.count(".ranges") == 3)
        self.assertIn(self.text(".ranges"), self.say("jobs", "/ingest"))

        error = "the mail server said " + "no " * 40 + "for good"
        self.say("set", "/test/fail-invoices", error)
        self.visit("job", path="/invoices")
        self.await_text(error)

        for path in "/leader", "/report":
            self.say("drain", "web-3", path)
        self.visit("jobs")
        for path in "/leader", "/report":
            self.await_text(f"quorate undrain -- web-3 {path}")


class Secret(BrowserTest):
    def setUp(self) -> None:
        secret = self.enterContext(tempfile.NamedTemporaryFile("w"))
        print(os.urandom(16).hex(), file=secret, flush=True)
        self.enterContext(mock.patch.dict(os.environ, QUORATE_SECRET_FILE=secret.name))
        super().setUp()

    def click(self, text: str) -> None:
        links = "[...document.querySelectorAll('main a')]"
        self.evaluate(f"{links}.find(link => link.innerText == {json.dumps(text)}).click()")

    def submit(self, field: str, text: str) -> None:
        self.evaluate(f"document.querySelector('main {field}').value = {json.dumps(text)}")
        self.evaluate(f"document.querySelector('main {field}').form.requestSubmit()")

    def test_one_value_among_twenty_thousand_is_found(self) -> None:
        with (self.directory / "volumes").open("w") as file:
            for number in range(20_000):
                data = {"base64": base64.b64encode(number.to_bytes(8)).decode()}
                print(json.dumps({"path": f"/volumes/v{number:05}", "data": data}), file=file)
        self.say("load", file.name)

        self.visit("tree")
        self.submit("[name=path]", "/volumes/")
        self.await_text("v00099", "#names")
        self.click("Next")
        self.await_text("v00199", "#names")
        self.submit("[name=q]", "V17351 ")
        self.await_text("v17351", "#names")
        self.assertEqual(self.count("#names tbody tr"), 1)
        self.screenshot("filter")
        self.click("v17351")
        self.await_text("v17351/", "h1")
        self.click("Show")
        self.await_text("00 00 00 00 00 00 43 c7", "#value")


class Markup(BrowserTest):
    names = ("web-1", "web-2", MARKUP)

    def test_names_and_values_stay_text(self) -> None:
        self.say("set", f"/{MARKUP}", f"</pre><script>document.title='run'</script>{MARKUP}")
        self.say("set", "/test/fail-invoices", f"</title>{MARKUP}")
        self.await_problem("/invoices", "failed")
        for view, query in [
            ("jobs", {}),
            ("jobs", {"q": MARKUP}),
            ("instances", {"q": MARKUP}),
            ("job", {"path": "/invoices"}),
            ("job", {"path": "/ingest"}),
            ("job", {"path": MARKUP}),
            ("tree", {}),
            ("tree", {"path": f"/{MARKUP}", "value": ""}),
        ]:
            self.visit(view, **query)
            self.await_text(MARKUP[:30])
            self.assertEqual(self.count("main img, main script, body > img"), 0)
            self.assertNotEqual(self.evaluate("document.title"), "run")
        self.assertEqual(self.call("/se/log", type="browser"), [])

    def test_only_the_printed_url_is_served(self) -> None:
        root, token, _ = self.url.rsplit("/", 2)
        self.assertEqual(fetch(self.url)[0], 200)
        for url in (f"{root}/", f"{root}/metrics", f"{root}/{token[:-1]}/", f"{root}//jobs"):
            self.assertEqual(fetch(url)[0], 403)
        self.assertEqual(fetch(self.url, headers={"Host": "other.test"})[0], 403)
        self.assertEqual(fetch(self.url, {})[0], 405)
        self.assertEqual(self.run_command("ui", "--listen", "0.0.0.0:0").returncode, 2)
