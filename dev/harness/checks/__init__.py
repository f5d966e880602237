"""The correctness checks of scripts/chaos and scripts/conformance."""
