"""The handshakes that nodes forward, and the requests at the application's own port."""
