# Three members on one machine, to try a cluster: docker compose -f deploy/compose.yaml up
# Clients use http://localhost:2379, :2378 or :2377.

x-member: &member
  image: ostraka
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  stop_grace_period: 30s

x-environment: &environment
  OSTRAKA_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  OSTRAKA_LISTEN_PEER_URLS: http://0.0.0.0:2380
  OSTRAKA_INITIAL_CLUSTER: n1=http://n1:2380,n2=http://n2:2380,n3=http://n3:2380
  OSTRAKA_INITIAL_CLUSTER_TOKEN: compose
  OSTRAKA_AUTO_JOIN: "true"  # A member without its volume gets the data from the others, or waits for them.

services:
  n1:
    <<: *member
    build:  # For all members. Several builds of one name would collide.
      context: ..
      dockerfile: deploy/Containerfile
    environment:
      <<: *environment
      OSTRAKA_NAME: n1
      OSTRAKA_ADVERTISE_CLIENT_URLS: http://n1:2379
      OSTRAKA_INITIAL_ADVERTISE_PEER_URLS: http://n1:2380
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["n1:/data"]
  n2:
    <<: *member
    environment:
      <<: *environment
      OSTRAKA_NAME: n2
      OSTRAKA_ADVERTISE_CLIENT_URLS: http://n2:2379
      OSTRAKA_INITIAL_ADVERTISE_PEER_URLS: http://n2:2380
    ports: ["127.0.0.1:2378:2379"]
    volumes: ["n2:/data"]
  n3:
    <<: *member
    environment:
      <<: *environment
      OSTRAKA_NAME: n3
      OSTRAKA_ADVERTISE_CLIENT_URLS: http://n3:2379
      OSTRAKA_INITIAL_ADVERTISE_PEER_URLS: http://n3:2380
    ports: ["127.0.0.1:2377:2379"]
    volumes: ["n3:/data"]

volumes:
  n1:
  n2:
  n3:
