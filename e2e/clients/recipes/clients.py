"""Stock clients with the settings of docs/recipes.md: `clients.py URL RECIPE`.

e2e/src/workloads/recipes.rs gives the orders, and describes them.
"""

import asyncio
import multiprocessing
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from multiprocessing.connection import Connection
from typing import Any

URL, RECIPE = sys.argv[1:3]
COUNT = """import os; count = globals().get("count", 0) + 1; print(f"{os.environ['POD_NAME']} {count}", end="")"""


class Gradio:
    def __init__(self) -> None:
        from gradio_client import Client

        self.client = Client(URL, verbose=False, analytics_enabled=False)

    def count(self) -> str:
        return str(self.client.predict(api_name="/count"))

    def close(self) -> None:
        self.client.close()


class Jupyter:
    """A process for each user, because the gateway client has one set of cookies in a process."""

    def __init__(self) -> None:
        context = multiprocessing.get_context("spawn")
        self.pipe, other_end = context.Pipe()
        self.lock = threading.Lock()
        self.process = context.Process(target=run_kernel_user, args=[other_end], daemon=True)
        self.process.start()
        other_end.close()
        self.pipe.recv()

    def count(self) -> str:
        with self.lock:
            self.pipe.send("count")
            answer = self.pipe.recv()
        if isinstance(answer, Exception):
            raise answer
        return str(answer)

    def close(self) -> None:
        self.process.kill()


def run_kernel_user(pipe: Connection) -> None:
    import websocket
    from jupyter_server.gateway.gateway_client import GatewayClient
    from jupyter_server.gateway.managers import GatewayKernelManager

    gateway = GatewayClient.instance(url=URL, accept_cookies=True)
    connect = websocket.create_connection
    websocket.create_connection = lambda url, **options: connect(
        url, header=gateway.load_connection_args()["headers"], **options
    )

    async def count(client: Any) -> str:
        client.execute(COUNT)
        while (message := await client.get_iopub_msg(timeout=10))["msg_type"] != "stream":
            pass
        return str(message["content"]["text"])

    async def follow_orders() -> None:
        manager, client = GatewayKernelManager(), None
        await manager.start_kernel()
        pipe.send("started")
        while pipe.recv():
            try:
                if client is None:
                    client = manager.client()
                    await client.start_channels()
                pipe.send(await count(client))
            except Exception as error:
                # The client never connects again by itself.
                client = None
                pipe.send(RuntimeError(repr(error)))

    asyncio.run(follow_orders())


class Orders(BaseHTTPRequestHandler):
    sessions: dict[str, Any] = {}

    def do_GET(self) -> None:
        _, order, number = self.path.split("/")
        status, answer = 200, ""
        try:
            if order == "open":
                self.sessions[number] = {"gradio": Gradio, "jupyter": Jupyter}[RECIPE]()
            elif order == "count":
                answer = self.sessions[number].count()
            else:
                self.sessions.pop(number).close()
        except Exception as error:
            status, answer = 500, repr(error)
        self.send_response(status)
        self.end_headers()
        self.wfile.write(answer.encode())


if __name__ == "__main__":
    orders = ThreadingHTTPServer(("127.0.0.1", 0), Orders)
    print("port", orders.server_port, flush=True)
    orders.serve_forever()
