"""Plays each question of docs/operating.md against three real processes."""

import signal
import socket
import subprocess
import time

from cluster import QUORATE, ClusterTest, free_address, until


class Questions(ClusterTest):
    def test_what_runs_where_and_who_waits(self) -> None:
        lock = self.job("/report")
        [holder] = lock["holders"]
        self.assertEqual(holder["pid"], self.instances[holder["name"]].pid)
        self.assertEqual(holder["host"], socket.gethostname())
        self.assertRegex(self.say("jobs"), rf"/report +lock +{holder['name']} \(\S+, pid \d+\)")
        self.assertEqual(self.lines("jobs", "--problems"), [])

        time.sleep(2)
        self.instances[holder["name"]].kill()
        killed_ms = time.time() * 1000
        successor = lock["waiters"][0]["name"]
        until("the first waiter", lambda: self.holders("/report") == [successor])
        until("its time", lambda: self.job("/report")["holders"][0]["since_ms"] > killed_ms)
        self.assertRegex(self.say("jobs", "/report"), r"holds +web-.*\nwaits 1 +web-")

    def test_what_is_vacant_overdue_or_failed(self) -> None:
        self.say("set", "/test/sweep", "web-3")
        self.holder("/sweep")
        self.instances["web-3"].kill()
        self.say("set", "/test/fail-invoices", "no \x1b[31mdisk")
        self.say("set", "/test/fail-leader", "no queue")
        self.assertIn("disk", self.await_problem("/invoices", "failed"))
        self.assertIn('in a row): "no queue"', self.await_problem("/leader", "failed"))
        self.await_problem("/sweep", "vacant")
        self.await_problem("/sweep", "overdue")
        table = self.say("jobs", "--problems")
        self.assertRegex(table, r"/sweep +schedule +NOBODY")
        self.assertNotIn("\x1b", table)
        self.assertNotIn("/report", table)

    def test_evicting_a_holder_that_hangs(self) -> None:
        hung = self.holder("/leader")
        self.say("set", "/test/hang-leader", hung)
        self.say("set", "/test/hang-ingest", hung)
        self.assertIn(hung, self.await_problem("/leader", "stalled"))
        self.assertIn(hung, self.await_problem("/ingest", "stalled"))
        self.assertIn("WARN a job is stalled", self.log(hung))

        start = time.monotonic()
        self.say("evict", "/leader")
        self.assertGreater(time.monotonic() - start, 3, "it waits for the TTL")
        self.assertNotEqual(self.holder("/leader"), hung)
        self.assertIn("lost a leadership why=another client has deleted", self.log(hung))

        refusal = self.run_command("evict", "/ingest")
        self.assertEqual(refusal.returncode, 2)
        self.assertIn(f"{hung}:{self.instances[hung].pid}", refusal.stderr)
        self.assertEqual(self.lines("evict", "/ingest", "--instance", hung)[0]["evicted"], 5)
        others = sorted(6 * [name for name in self.names if name != hung])
        until("the partitions", lambda: sorted(self.holders("/ingest")) == others)

    def test_draining_an_instance_and_bringing_it_back(self) -> None:
        name = self.holder("/leader")
        self.say("set", "/test/sweep", name)
        self.holder("/sweep")
        self.assertIn("can run /sweep", self.run_command("drain", name).stderr)
        self.assertIn("no running instance", self.run_command("drain", "web-4").stderr)
        self.assertEqual(self.lines("drain", name, "--force")[0]["remaining"], [])
        for path in ("/leader", "/ingest", "/invoices", "/sweep"):
            self.assertNotIn(name, self.holders(path))
        self.assertIn(f"drained: {name}", self.say("jobs"))
        self.assertTrue(self.lines("undrain", name)[0]["was_drained"])
        until("its share", lambda: self.holders("/ingest").count(name) == 4)
        self.assertNotIn("WARN", self.log(name))

    def test_draining_a_command(self) -> None:
        def lead(name: str) -> None:
            script = f"trap 'echo > {self.directory}/{name}; exit' TERM; sleep 600 & wait"
            arguments = ["lead", "/cron", "--name", name, "--ttl", "4s", "--", "sh", "-c", script]
            self.start([QUORATE, "--connect", self.connect, *arguments], name)

        lead("cron-1")
        until("the first", lambda: self.holders("/cron") == ["cron-1"])
        lead("cron-2")
        until("the second", lambda: self.job("/cron")["waiters"])
        self.say("drain", "cron-1")
        self.assertTrue((self.directory / "cron-1").exists(), "it has had SIGTERM")
        self.assertEqual(self.holder("/cron"), "cron-2")

    def test_pausing_running_and_resuming_a_schedule(self) -> None:
        def runs() -> list[dict]:
            return self.lines("schedule", "/invoices")[0]["runs"]

        until("a run", runs)
        self.assertTrue(self.lines("schedule", "pause", "/invoices")[0]["changed"])
        self.await_problem("/invoices", "paused")
        time.sleep(1)
        before = runs()
        time.sleep(5)
        self.assertEqual(runs(), before)
        self.say("schedule", "run", "/invoices")
        until("the requested run", lambda: runs()[-1]["requested"])
        self.assertRegex(self.say("schedule", "/invoices"), r"\(requested\) .* web-\d +ok")
        self.say("schedule", "resume", "/invoices")
        until("the next run", lambda: not runs()[-1]["requested"])
        later = next(run for run in runs()[len(before) :] if not run["requested"])
        self.assertGreaterEqual(later["due_ms"] - before[-1]["due_ms"], 6000)
        self.assertEqual(self.run_command("schedule", "pause", "/nothing").returncode, 3)
        self.assertIn("not a schedule", self.run_command("schedule", "run", "/leader").stderr)

    def test_what_fills_the_tree_and_who_causes_the_load(self) -> None:
        for number in range(3):
            self.say("set", f"/cache/large/{number}", "x" * 50_000)
        sizes = self.lines("du")
        self.assertEqual([line["path"] for line in sizes[:3]], ["/", "/cache", "/cache/large"])
        self.assertEqual(sizes[2]["znodes"], 4)
        self.assertAlmostEqual(sizes[0]["bytes"], self.lines("status")[0]["tree_bytes"], delta=999)

        self.say("set", "/test/flood", "web-2")
        busiest = self.lines("clients")[0]
        self.assertEqual((busiest["name"], busiest["kind"]), ("web-2", "member"))
        self.assertGreater(busiest["written_bytes_per_second"], 900 * busiest["writes_per_second"])
        self.assertRegex(self.say("clients").splitlines()[1], r"^web-2 ")

    def test_why_there_was_an_election(self) -> None:
        members = self.lines("members")
        self.assertEqual({line["address"] for line in members}, set(self.addresses.values()))
        leader = next(line for line in members if line["role"] == "leader")
        self.assertEqual(leader["id_text"], self.lines("status")[0]["leader_text"])
        name = next(name for name in self.names if self.addresses[name] == leader["address"])
        self.instances[name].send_signal(signal.SIGSTOP)
        time.sleep(2.5)
        self.instances[name].send_signal(signal.SIGCONT)
        until("its own account", lambda: "had not run for" in self.say("status"))
        elections = self.lines("status")[0]["elections"]
        self.assertIn((leader["id_text"], "silent"), [(e["leader"], e["cause"]) for e in elections])
        other = next(other for other in self.names if other != name)
        self.assertIn("why=nothing arrived from the leader", self.log(other))

    def test_whether_a_backup_is_intact(self) -> None:
        peer = free_address()
        password = self.directory / "password"
        password.write_text("test")
        server = f"serve --id 1 --client 127.0.0.1:0 --peer {peer} --peers 1={peer}".split()
        server += ["--super-digest", "super:D/InIHSb7yEEbrWz8b9l71RjZJU=", "--found-at-once", "yes"]
        self.start([QUORATE, *server, "--data", str(self.directory / "server")], "server")
        self.connect = peer
        until("the server", lambda: self.run_command("set", "/a", "x" * 999).returncode == 0)
        backup = self.directory / "backup"
        self.say("--user", "super", "--password-file", str(password), "backup", str(backup))
        [facts] = self.lines("inspect", str(backup))
        self.assertEqual(facts["lineage"], self.lines("status")[0]["lineage"])
        whole = backup.read_bytes()
        for damaged in (whole[:-1], whole.replace(b"xxx", b"xyx", 1), b""):
            result = subprocess.run([QUORATE, "inspect", "-"], input=damaged, capture_output=True)
            self.assertEqual(result.returncode, 1)
            self.assertIn(b"not a valid backup", result.stderr)
