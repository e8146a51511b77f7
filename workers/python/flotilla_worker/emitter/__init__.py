"""Emits from processes that are not workers, through the HTTP API of the nodes."""
