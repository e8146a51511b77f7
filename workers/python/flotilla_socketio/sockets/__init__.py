"""The sockets of a worker, and the handlers that run for their events."""
