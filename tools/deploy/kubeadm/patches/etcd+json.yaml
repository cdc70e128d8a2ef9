# Lets a single member convert etcd's data directory at its first start.
- op: add
  path: /spec/containers/0/command/-
  value: --import-etcd-data
