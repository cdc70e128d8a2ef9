# 10.0 s of cluster cdf818194e3a8c32 (kontiki 0.5.0+9ddc1afb, 1 member) at http://127.0.0.1:2379
prefixes:
  - prefix: "/registry/events/"
    keys: 3
    key-size: 21
    value-size: 200
    compression: 1.57
    create: 4.795/s
    delete: 2.397/s
    renew: 4.795/s  # of the whole cluster; the prefix is guessed
    watchers: 1  # guessed from the number of events per write
    leases: 3  # of the whole cluster; the prefix is guessed
  - prefix: "/registry/pods/"
    keys: 20
    key-size: 25
    order: zipfian:1.7
    value-size: 3022-3910
    changed: 2.819%
    compression: 2.46
    put: 9.439/s  # the sum of put and txn is measured, and their shares are guessed
    txn: 9.439/s  # the sum of put and txn is measured, and their shares are guessed
    get: 18.98/s  # the prefix is from a sample of the last minutes
    watchers: 1  # guessed from the number of events per write
