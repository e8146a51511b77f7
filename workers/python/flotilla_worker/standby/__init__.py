"""The workers that wait while another has all clients, with the placement "single"."""
