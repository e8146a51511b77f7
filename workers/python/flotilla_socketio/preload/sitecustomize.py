"""See `flotilla_preload`."""

__import__("flotilla_preload").run_hidden_file()
