"""An application on NiceGUI that knows nothing of Flotilla."""

import logging
import os

from nicegui import Client, ui  # type: ignore[import-not-found]


async def page(client: Client) -> None:
    ui.label(f"page of client {client.id}")
    await client.connected(timeout=120)
    ui.download(b"ahoy", "greeting.txt")


# Without a handler, Python prints a warning without its level.
logging.basicConfig()
ui.page("/")(page)
ui.run(host="127.0.0.1", port=int(os.environ["PORT"]), show=False, reload=False)
