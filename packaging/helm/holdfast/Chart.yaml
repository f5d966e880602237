apiVersion: v2
name: holdfast
description: A clustered NAS with built-in cloud backup
type: application
# Both follow the version in Cargo.toml.
version: 0.5.0
appVersion: "0.5.0"
kubeVersion: ">=1.26.0-0"
