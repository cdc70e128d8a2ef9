prefixes:
  - prefix: /a/
    keys: 50
    key-size: 40
    order: sequential
    fill: false
    value-size: 10kB-14KiB
    changed: 5%
    compression: 2.8
    put: 1/s
    txn: 2/s
    get: 3/s
    range: 4/s
    range-keys: 7
    create: 5/s
    delete: 6/s
    serializable: true
    watchers: 2
    previous-values: true
    watched-keys: 9
    watch-streams: 2
  - {prefix: /b/, value-size: 1MB-1MiB, order: "zipfian:1.2", leases: 8, ttl: 1m30s, renew: 7/s, grant: 0.5/s}
  - {prefix: (other), value-size: 12B, order: uniform, expire: 8/s}
