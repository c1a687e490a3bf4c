# Three nodes on one machine, to try the image. docs/operations/installing.md, "Kubernetes", has the commands that set the variable
# `image` and build it. Then run `export image; podman compose up --detach`, and
#   podman compose exec n1 replicator init --endpoints n1:7101,n2:7101,n3:7101 --module /usr/share/replicator/modules/chat.wasm
x-node: &node
  image: ${image:?build an image first, as in docs/operations/installing.md}
  restart: on-failure
  stop_grace_period: 1m
services:
  n1:
    <<: *node
    environment: &environment
      REPLICATOR_NAME: n1
      REPLICATOR_CLIENT_ADDRESS: n1:7101
      REPLICATOR_PEER_ADDRESS: n1:7201
      REPLICATOR_PEERS: n1=n1:7201,n2=n2:7201,n3=n3:7201
    volumes: [n1:/data]
  n2:
    <<: *node
    environment:
      <<: *environment
      REPLICATOR_NAME: n2
      REPLICATOR_CLIENT_ADDRESS: n2:7101
      REPLICATOR_PEER_ADDRESS: n2:7201
    volumes: [n2:/data]
  n3:
    <<: *node
    environment:
      <<: *environment
      REPLICATOR_NAME: n3
      REPLICATOR_CLIENT_ADDRESS: n3:7101
      REPLICATOR_PEER_ADDRESS: n3:7201
    volumes: [n3:/data]
volumes: { n1: {}, n2: {}, n3: {} }
