"""How a process becomes a worker, checks its configuration, forks and exits."""
