# Volumes in Holdfast through the standard NFS CSI driver (csi-driver-nfs); see docs/kubernetes.md.
# Each claim becomes a directory of the export.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: holdfast
provisioner: nfs.csi.k8s.io
parameters:
  # For the release `holdfast` in the namespace `holdfast`. For a cluster outside Kubernetes, use a floating address.
  server: holdfast-nfs.holdfast.svc.cluster.local
  share: /volumes
  subDir: ${pvc.metadata.namespace}-${pvc.metadata.name}-${pv.metadata.name}
reclaimPolicy: Delete
mountOptions:
  - nfsvers=4.2
  - hard
