"""The calls that a worker makes to the cluster, such as emits, joins and fetches."""
