import logging
import os
import pathlib
import subprocess
import sys
import threading
import time
import unittest
from unittest import mock

sys.path[:0] = [str(pathlib.Path(__file__).resolve().parents[1]), str(pathlib.Path(__file__).resolve().parent)]
import slotmesh
from fake_agent import FakeAgent, cluster_map

A, B = "10.0.0.1:8080", "10.0.0.2:8080"
KEY = "user:42"  # slot 15880


def until(condition):
    """Waits for what the test expects; the time is for machines that are very slow."""
    end = time.monotonic() + 30
    while not condition():
        if time.monotonic() > end:
            raise AssertionError("not so after 30 s")
        time.sleep(0.005)


class Case(unittest.TestCase):
    def setUp(self):
        logging.getLogger("slotmesh").setLevel(logging.CRITICAL)

    def agent(self, *maps, host="127.0.0.1", port=0):
        agent = FakeAgent(host, port, *maps)
        self.addCleanup(agent.close)
        return agent

    def mesh(self, *agents, me="", **options):
        mesh = slotmesh.SlotMesh(",".join(agent.url for agent in agents), me, **options)
        self.addCleanup(mesh.close)
        self.assertTrue(mesh.wait(30))
        return mesh


class Watch(Case):
    def test_unowned_slot(self):
        self.assertIsNone(self.mesh(self.agent(cluster_map({A: "0-99 7000,7001"}))).owner(KEY))

    def test_two_cells(self):
        others = {"directory": [{"cell": "rooms-b", "slots": "8192-16383"}]}
        agent = self.agent(cluster_map({A: "0-8191"}, **others))
        mesh = slotmesh.SlotMesh(agent.url)
        self.addCleanup(mesh.close)
        until(lambda: mesh.owner("foo{}{user:42}"))
        self.assertFalse(mesh.wait(0), "one cell is missing")
        agent.publish(cluster_map({B: "8192-16383"}, cell="rooms-b"))
        self.assertTrue(mesh.wait(30))
        self.assertEqual(mesh.owner(KEY), B)

    def test_silent_connection(self):
        silent, other = self.agent(cluster_map({A: "0-16383"})), self.agent(cluster_map({B: "0-16383"}, epoch=2))
        mesh = self.mesh(silent, other, timeout=0.5)
        until(lambda: mesh.owner(KEY) == B)

    def test_bookmarks_keep_a_connection(self):
        agent = self.agent(cluster_map({A: "0-16383"}))
        self.mesh(agent, timeout=1)
        end = time.monotonic() + 2
        while time.monotonic() < end:
            agent.send("BOOKMARK", cell="rooms-a", era=0, epoch=1, stale=False)
            agent.send("LATER", anything=1)
            time.sleep(0.05)
        self.assertEqual(len(agent.requests), 1)

    def test_close(self):
        agent = self.agent(cluster_map({A: "0-16383"}))
        mesh = self.mesh(agent, me=A, on_change=lambda *_: None)
        mesh.close()
        until(lambda: not [thread for thread in threading.enumerate() if thread.name.startswith("slotmesh-")])
        self.assertEqual(mesh.owner(KEY), A)

    def load_mesh(self, *agents):
        """Its batches go out when the test says so."""
        patch = mock.patch.object(slotmesh, "LOAD_SECONDS", 1000)
        patch.start()
        self.addCleanup(patch.stop)
        return self.mesh(*agents)

    def test_load(self):
        agent = self.agent(cluster_map({A: "0-16383"}))
        mesh = self.load_mesh(agent)
        threads = [threading.Thread(target=lambda: [mesh.record(KEY) for _ in range(1000)]) for _ in range(4)]
        for thread in threads:
            thread.start()
        mesh.record("{user:42}.cart", 2.5)
        mesh.record(b"foo", cost=7)
        for _ in range(2):
            mesh.record("bar", 1e12)  # agents refuse a sum above that
        for thread in threads:
            thread.join()
        for _ in range(3):  # two of them have nothing to say
            mesh._send_batch()
        self.assertEqual(agent.loads, [("/v1/load", {"slots": {"15880": 4002.5, "12182": 7, "5061": 1e12}})])

    def test_load_goes_out_by_itself(self):
        agent = self.agent(cluster_map({A: "0-16383"}))
        with mock.patch.object(slotmesh, "LOAD_SECONDS", 0.01):
            mesh = self.mesh(agent)
            for number in (1, 2):
                mesh.record(KEY)
                until(lambda: len(agent.loads) == number)
            mesh.close()
            until(lambda: "slotmesh-load" not in [thread.name for thread in threading.enumerate()])

    def test_failed_batch_is_sent_once_more(self):
        agent = self.agent(cluster_map({A: "0-16383"}))
        mesh = self.load_mesh(agent)
        agent.load_status = 503
        for cost in (1, 10, 100):
            mesh.record(KEY, cost)
            mesh._send_batch()
        agent.load_status = 204
        for _ in range(2):
            mesh._send_batch()
        self.assertEqual([body["slots"]["15880"] for _, body in agent.loads], [1, 11, 110, 100])

    @mock.patch.object(slotmesh.SlotMesh, "_watch")  # none of them is ever asked
    @mock.patch.dict(os.environ, clear=True)
    def test_wrong_arguments(self, _):
        for url in ("", "a:7402", "https://a:1", "http://a:1,", "http://:7402", "http://a:x", "http://a/b"):
            with self.subTest(url):
                self.assertRaisesRegex(ValueError, "SLOTMESH_URL", slotmesh.SlotMesh, url)
        self.assertRaisesRegex(ValueError, "POD_UID", slotmesh.SlotMesh("http://a:1").hold, KEY)
        self.assertRaisesRegex(ValueError, "POD_UID", slotmesh.SlotMesh, "http://a:1", on_change=print)
        for cost in (-1, float("nan"), float("inf"), 1.1e12):
            with self.subTest(cost):
                self.assertRaisesRegex(ValueError, "from 0 to 1e12", slotmesh.SlotMesh("http://a:1").record, KEY, cost)
        self.assertRaisesRegex(TypeError, "real number", slotmesh.SlotMesh("http://a:1").record, KEY, "5")

    def test_program(self):
        agent = self.agent(cluster_map({A: "0-8191", B: ("8192-16383", 6)}, epoch=8))
        for me, answer in ((f"uid-{B}", f"{B} 6\n"), ("", f"{B} -\n")):
            program = subprocess.Popen(
                [sys.executable, str(pathlib.Path(__file__).with_name("follow.py"))], text=True, bufsize=1,
                env={**os.environ, "SLOTMESH_URL": agent.url, "POD_UID": me},
                stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
            with program:
                self.addCleanup(program.kill)
                program.stdin.write("user:42\nfoo{}{user:42}\n")
                self.assertEqual([program.stdout.readline(), program.stdout.readline()], [answer, f"{A} -\n"])
                if me:
                    self.assertEqual(program.stderr.readline(), "change 8192 0 8\n")
                program.stdin.close()
                self.assertEqual((program.wait(30), program.stderr.read()), (0, ""))


if __name__ == "__main__":
    unittest.main()
