"""Stock servers of docs/recipes.md: `servers.py RECIPE`. Each tells a session which pod it is, and counts.

Each imports only its own packages, so that a pod starts soon.
"""

import itertools
import os
import sys
from typing import Any

IP, POD, PORT = os.environ["POD_IP"], os.environ["POD_NAME"], 1234


def serve_gradio() -> None:
    import gradio

    with gradio.Blocks(analytics_enabled=False) as app:
        state = gradio.State(0)
        outputs = [state, gradio.Textbox()]
        gradio.Button().click(lambda count: (count + 1, f"{POD} {count + 1}"), state, outputs, api_name="count")
    app.launch(server_name=IP, server_port=PORT, ssr_mode=False)


def serve_shiny() -> None:
    from shiny import App, reactive, render, ui

    def session(inputs: Any, _outputs: Any, _session: Any) -> None:
        counts = itertools.count(1)

        @render.text
        @reactive.event(inputs.press)
        def shown() -> str:
            return f"{POD} {next(counts)}"

    page = ui.page_fluid(ui.input_action_button("press", "press"), ui.output_text("shown"))
    App(page, session).run(host=IP, port=PORT)


def serve_bokeh() -> None:
    from bokeh.models import Div
    from bokeh.server.server import Server

    def session(document: Any) -> None:
        counts, shown = itertools.count(1), Div(name="shown")
        shown.on_change("tags", lambda attr, old, new: shown.update(text=f"{POD} {next(counts)}"))
        document.add_root(shown)

    # The routers' Service has another port in each run.
    server = Server(session, address=IP, port=PORT, allow_websocket_origin=["*"])
    server.run_until_shutdown()


def serve_jupyter() -> None:
    from kernel_gateway import launch_instance

    launch_instance([f"--ip={IP}", f"--port={PORT}", "--KernelGatewayApp.env_process_whitelist=POD_NAME"])


if __name__ == "__main__":
    os.environ["HOME"] = os.environ["PROCESS_NODE_FOLDER"]
    {"gradio": serve_gradio, "shiny": serve_shiny, "bokeh": serve_bokeh, "jupyter": serve_jupyter}[sys.argv[1]]()
