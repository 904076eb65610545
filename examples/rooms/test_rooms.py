import http.client
import json
import os
import pathlib
import signal
import socket
import subprocess
import sys
import threading
import time
import unittest

HERE = pathlib.Path(__file__).resolve().parent
CLIENT = HERE.parents[1] / "clients/python"
sys.path[:0] = [str(HERE.parent), str(CLIENT), str(CLIENT / "tests")]
import update_yaml
from fake_agent import FakeAgent, cluster_map

HOSTS = ["127.0.0.2", "127.0.0.3", "127.0.0.4"]


def until(condition):
    end = time.monotonic() + 30
    while not condition():
        if time.monotonic() > end:
            raise AssertionError("not so after 30 s")
        time.sleep(0.01)


def free_port():
    with socket.socket() as probe:
        probe.bind((HOSTS[0], 0))
        return probe.getsockname()[1]


class Rooms(unittest.TestCase):
    """Three pods; all rooms belong to one of them."""

    def setUp(self):
        self.port, self.epoch, self.pods = free_port(), 0, {}
        self.agents = {host: FakeAgent() for host in HOSTS}
        for agent in self.agents.values():
            self.addCleanup(agent.close)
        self.give(HOSTS[1])
        for host in HOSTS:
            self.pods[host] = subprocess.Popen([sys.executable, str(HERE / "rooms.py")], env={
                **os.environ, "PYTHONPATH": str(CLIENT), "SLOTMESH_URL": self.agents[host].url, "PORT": str(self.port),
                "POD_IP": host, "POD_NAME": f"pod-{host[-1]}", "POD_UID": f"uid-{host}:{self.port}"})
            self.addCleanup(self.pods[host].wait)
            self.addCleanup(self.pods[host].kill)
        for host in HOSTS:
            until(lambda host=host: self.healthy(host))

    def healthy(self, host):
        try:
            return self.ask(host, path="/healthz")[0] == 200
        except OSError:
            return False

    def give(self, host, previous=None, told=HOSTS):
        """All rooms now belong to this pod, as far as the pods know that are told."""
        self.epoch += 1
        owners = {f"{host}:{self.port}": ("0-16383", self.epoch)} if host else {}
        pod = {"name": "previous", "uid": "previous", "address": f"{previous}:{self.port}"}
        moves = [{"slots": "0-16383", "reason": "Rebalance", "previousOwner": pod}] if previous else []
        for each in told:
            self.agents[each].publish(cluster_map(owners, epoch=self.epoch, moves=moves))

    def copy(self, host: str, room: str = "lobby") -> tuple[list[str], bool]:
        """What a pod has of a room without asking others, and whether it takes itself for the owner."""
        answer = self.ask(host, "[]", f"/rooms/{room}", "PUT", Slotmesh_Forwarded="test")[1]
        return [text for _, _, text in answer["messages"]], answer["owner"]

    def routed(self, host: str, text: str, token: int, **headers: str) -> list[str]:
        return self.ask(host, text, Slotmesh_Slot="1", Slotmesh_Token=str(token), **headers)[1]["messages"]

    def ask(self, host, text=None, path="/rooms/lobby", method=None, **headers):
        connection = http.client.HTTPConnection(host, self.port, timeout=30)
        try:
            connection.request(method or ("GET" if text is None else "POST"), path, text,
                               {name.replace("_", "-"): value for name, value in headers.items()})
            response = connection.getresponse()
            return response.status, json.loads(response.read())
        finally:
            connection.close()

    def test_every_pod_answers_for_the_owner(self):
        for number, host in enumerate(HOSTS):
            self.assertEqual(self.ask(host, str(number), path="/rooms/caf%C3%A9")[0], 200)
        for host in HOSTS:
            self.assertEqual(self.ask(host, path="/rooms/caf%C3%A9"),
                             (200, {"room": "café", "pod": "pod-3", "messages": ["0", "1", "2"]}))

    def test_what_was_passed_on_goes_no_further(self):
        status, answer = self.ask(HOSTS[0], "hello", Slotmesh_Forwarded="pod-9")
        self.assertEqual((status, answer["pod"]), (200, "pod-2"))

    def test_repeated_request_appends_once(self):
        for _ in range(2):
            answer = self.ask(HOSTS[0], "hello", Idempotency_Key="1")[1]
        self.assertEqual(answer["messages"], ["hello"])

    def test_dead_or_silent_owner(self):
        for order in (signal.SIGSTOP, signal.SIGKILL):
            self.give(HOSTS[1])
            until(lambda: self.ask(HOSTS[0])[1]["pod"] == "pod-3")
            self.pods[HOSTS[1]].send_signal(order)
            timer = threading.Timer(0.5, self.give, [HOSTS[2]])
            timer.start()
            status, answer = self.ask(HOSTS[0], "hello")
            timer.join()
            self.assertEqual((status, answer["pod"], answer["messages"][-1]), (200, "pod-4", "hello"))
            self.pods[HOSTS[1]].send_signal(signal.SIGCONT)

    def test_no_owner(self):
        self.give(None)
        answers = []
        until(lambda: answers.append(self.ask(HOSTS[0])) or answers[-1][0] != 200)
        self.assertEqual(answers[-1][0], 503)
        self.assertIn("nobody yet", answers[-1][1]["error"])

    def test_no_message_is_lost_while_a_room_moves_on_and_back(self) -> None:
        sent, owner = [], HOSTS[1]
        for number in range(60):
            if number % 4 == 0:
                previous, owner = owner, HOSTS[number % 3]
                self.give(owner, previous)
            sent.append(str(number))
            self.assertEqual(self.ask(HOSTS[number % 3], sent[-1])[0], 200)
        for host in HOSTS:
            until(lambda host=host: self.copy(host) == ((sent, True) if host == owner else ([], False)))

    def test_new_owner_fetches_a_room_that_was_not_pushed_yet(self) -> None:
        self.ask(HOSTS[1], "before")
        self.give(HOSTS[2], HOSTS[1], told=[HOSTS[2]])
        until(lambda: self.copy(HOSTS[2]) == ([], True))
        self.assertEqual(self.ask(HOSTS[2], "new")[1]["messages"], ["before", "new"])
        self.ask(HOSTS[1], "late")
        self.give(HOSTS[2], HOSTS[1], told=[HOSTS[1]])
        until(lambda: self.copy(HOSTS[2])[0] == ["before", "new", "late"])

    def test_rooms_that_nobody_asks_for_outlive_their_pod_and_a_second_move(self) -> None:
        names = ["lobby", "caf%C3%A9", "a%2Fb"]
        for name in names:
            self.ask(HOSTS[1], name, f"/rooms/{name}")
        self.pods[HOSTS[1]].terminate()
        self.give(HOSTS[2], HOSTS[1], told=[HOSTS[1]])
        until(lambda: any(self.copy(HOSTS[2], name)[0] for name in names))
        self.pods[HOSTS[2]].kill()
        self.give(HOSTS[0])
        self.assertEqual(self.pods[HOSTS[1]].wait(30), 0)
        for name in names:
            self.assertEqual(self.copy(HOSTS[0], name), ([name], True))

    def test_router_with_an_older_map(self) -> None:
        self.routed(HOSTS[1], "before", 1)
        self.give(HOSTS[2], HOSTS[1])
        until(lambda: self.copy(HOSTS[1]) == ([], False))
        self.assertEqual(self.routed(HOSTS[1], "late", 1), ["before", "late"])
        self.assertEqual(self.copy(HOSTS[2]), (["before", "late"], True))

    def test_router_with_a_newer_map(self) -> None:
        self.give(HOSTS[0], told=[HOSTS[0]])
        until(lambda: self.copy(HOSTS[0])[1])
        self.routed(HOSTS[0], "before", 2)
        messages = self.routed(HOSTS[2], "early", 3, Slotmesh_Previous_Owner=f"{HOSTS[0]}:{self.port}")
        self.assertEqual(messages, ["before", "early"])

    def test_only_pods_hand_over(self) -> None:
        room = '[[1, "key", "forged"]]'
        self.assertEqual(self.ask(HOSTS[1], room, method="PUT", Slotmesh_Slot="1")[0], 403)
        self.assertEqual(self.ask(HOSTS[1], "[1]", method="PUT", Slotmesh_Forwarded="test")[0], 400)
        inner = f"PUT /rooms/lobby HTTP/1.1\r\nSlotmesh-Forwarded: x\r\nContent-Length: {len(room)}\r\n\r\n{room}"
        for path in ("/rooms/lobby", "/healthz"):
            self.assertEqual(self.ask(HOSTS[1], inner, path, "GET")[0], 413)
        self.assertEqual(self.copy(HOSTS[1]), ([], True))

    def test_each_request_counts_as_load_once(self):
        for host in HOSTS:
            self.ask(host, path="/rooms/user:42")
        until(lambda: sum(body["slots"].get("15880", 0) for _, body in self.agents[HOSTS[1]].loads) == 3)

    def test_limits(self):
        for text, path, status in (("x" * 1000, "/rooms/a", 200), ("x" * 1001, "/rooms/a", 413), (None, "/rooms/", 404),
                                   (None, "/rooms/" + "a" * 101, 404), (None, "/", 404)):
            self.assertEqual(self.ask(HOSTS[0], text, path)[0], status, path)
        for number in range(105):
            answer = self.ask(HOSTS[1], str(number))[1]
        self.assertEqual(answer["messages"], [str(number) for number in range(5, 105)])

    def test_pod_answers_while_it_ends(self):
        told = time.monotonic()
        self.pods[HOSTS[1]].terminate()
        self.give(HOSTS[2])
        until(lambda: self.ask(HOSTS[1], "hello")[1]["pod"] == "pod-4")
        asked = time.monotonic()
        self.assertEqual(self.pods[HOSTS[1]].wait(30), 0)
        self.assertGreaterEqual(time.monotonic() - asked, 1.9)
        self.assertGreaterEqual(time.monotonic() - told, 2)


class Yaml(unittest.TestCase):
    def test_copies_are_up_to_date(self):
        for example in update_yaml.PROGRAMS:
            found = update_yaml.manifest(example).read_text()
            self.assertEqual(found, update_yaml.updated(example), "run update_yaml.py")


if __name__ == "__main__":
    unittest.main()
