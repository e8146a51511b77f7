"""The connection between a worker and a node."""
