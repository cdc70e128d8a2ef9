# Kontiki in place of etcd on each control-plane node. kubeadm runs the image IMAGE_REPOSITORY/etcd:IMAGE_TAG.
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
etcd:
  local:
    imageRepository: registry.example/kontiki
    imageTag: 0.6.0
