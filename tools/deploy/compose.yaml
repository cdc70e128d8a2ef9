# Three members on one machine, for development. They serve at 127.0.0.1:2379, :12379 and :22379, without TLS or users.
#
#   docker compose --file tools/deploy/compose.yaml up --detach --wait
name: kontiki

x-member: &member
  build:
    context: ../..
    dockerfile: tools/deploy/Containerfile
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  environment:
    ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
    ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
    # A web page could otherwise reach the published ports under a name of its own.
    ETCD_HOST_WHITELIST: localhost,127.0.0.1,m1,m2,m3
    ETCD_INITIAL_CLUSTER: m1=http://m1:2380,m2=http://m2:2380,m3=http://m3:2380
  healthcheck:
    test: [CMD, etcdctl, endpoint, health]
    interval: 5s
    start_period: 30s

services:
  m1:
    <<: *member
    command: --name m1 --initial-advertise-peer-urls http://m1:2380 --advertise-client-urls http://m1:2379
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["m1:/var/lib/kontiki"]
  m2:
    <<: *member
    command: --name m2 --initial-advertise-peer-urls http://m2:2380 --advertise-client-urls http://m2:2379
    ports: ["127.0.0.1:12379:2379"]
    volumes: ["m2:/var/lib/kontiki"]
  m3:
    <<: *member
    command: --name m3 --initial-advertise-peer-urls http://m3:2380 --advertise-client-urls http://m3:2379
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["m3:/var/lib/kontiki"]

volumes:
  m1:
  m2:
  m3:
