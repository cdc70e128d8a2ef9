# Writes of a Kubernetes control plane that rolls out 100 deployments of 10 pods on 40 nodes.
# Sizes, changes and compression are those of an API server 1.34, with pods like the Kubernetes authors' exemplar_pod.yaml.
# The API server watches each kind of object once, and serves most reads from its cache.
prefixes:
  - prefix: /registry/pods/
    keys: 1000
    key-size: 55
    value-size: 9.4kB-14.8kB
    changed: 5.1%
    compression: 2.7
    txn: 44.5/s
    create: 7.4/s
    delete: 7.4/s
    get: 7.4/s
    watchers: 1
    previous-values: true
  - prefix: /registry/deployments/
    keys: 100
    key-size: 48
    value-size: 8.8kB-12.2kB
    changed: 1.3%
    compression: 2.7
    txn: 10.4/s
    watchers: 1
    previous-values: true
  - prefix: /registry/replicasets/
    keys: 100
    key-size: 60
    value-size: 9.3kB-12.5kB
    changed: 0.3%
    compression: 2.7
    txn: 9.6/s
    watchers: 1
    previous-values: true
  - prefix: /registry/events/
    keys: 2000
    key-size: 70
    value-size: 600-650
    compression: 1.5
    create: 15.9/s
    delete: 15.9/s
  - prefix: /registry/leases/
    keys: 40
    key-size: 48
    value-size: 324
    changed: 2.5%
    compression: 1.2
    txn: 9.3/s
    watchers: 1
    previous-values: true
