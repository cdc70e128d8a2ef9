cluster: main
package: k.tar.gz
hosts:
  - {name: a, address: 10.0.0.1, rack: Row 7}
  - {name: b, address: 10.0.0.2, rack: 8}
  - {name: c, address: 10.0.0.3, rack: row 7}
settings: {election-timeout: 3000}
