"""Starts the clusters, guests and networks that the programs in benches/ and scripts/ run against."""
