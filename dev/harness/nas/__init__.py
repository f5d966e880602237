"""The workloads and tables of `benches/nas`."""
