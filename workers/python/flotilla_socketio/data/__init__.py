"""The data and sessions that are saved for each client."""
