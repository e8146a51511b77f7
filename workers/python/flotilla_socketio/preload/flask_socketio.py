"""A stand-in. See `flotilla_preload`."""

__import__("flotilla_preload").replace_stand_in(__name__)
