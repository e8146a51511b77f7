"""The application's own client manager, which the cluster replaces or runs beside."""
