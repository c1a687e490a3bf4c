# Three nodes on one machine, to try the image. docs/operations/installing.md, "Kubernetes", has the commands that set the variable
# `image` and build it. Then run `export image; podman compose up --detach`, and
#   podman compose exec n1 replicator init --module /usr/share/replicator/modules/chat.wasm
x-node: &node
  image: &image ${image:?build an image first, as in docs/operations/installing.md}
  restart: on-failure
  stop_grace_period: 1m
  depends_on: { certificates: { condition: service_completed_successfully } }
services:
  # Makes the certificates of the nodes and of an operator, and renews them at each `up`. The authority's key stays on a
  # volume that no node mounts.
  certificates:
    image: *image
    entrypoint: [sh, -ec]
    command:
      - |
        replicator certificates node n1 n2 n3 --dir /data
        replicator certificates operator me --dir /data
        cp /data/*.pem /certificates
    volumes: [authority:/data, certificates:/certificates]
  n1:
    <<: *node
    environment: &environment
      REPLICATOR_NAME: n1
      REPLICATOR_CLIENT_ADDRESS: n1:7101
      REPLICATOR_PEER_ADDRESS: n1:7201
      REPLICATOR_TLS_IDENTITY: /certificates/n1.pem
      REPLICATOR_PEERS: n1=n1:7201,n2=n2:7201,n3=n3:7201
      # For commands that operators run in a container.
      REPLICATOR_ENDPOINTS: n1:7101,n2:7101,n3:7101
      REPLICATOR_TLS: /certificates/me.pem
      CHAT_TLS: /certificates/me.pem
    volumes: [n1:/data, certificates:/certificates:ro]
  n2:
    <<: *node
    environment:
      <<: *environment
      REPLICATOR_NAME: n2
      REPLICATOR_CLIENT_ADDRESS: n2:7101
      REPLICATOR_PEER_ADDRESS: n2:7201
      REPLICATOR_TLS_IDENTITY: /certificates/n2.pem
    volumes: [n2:/data, certificates:/certificates:ro]
  n3:
    <<: *node
    environment:
      <<: *environment
      REPLICATOR_NAME: n3
      REPLICATOR_CLIENT_ADDRESS: n3:7101
      REPLICATOR_PEER_ADDRESS: n3:7201
      REPLICATOR_TLS_IDENTITY: /certificates/n3.pem
    volumes: [n3:/data, certificates:/certificates:ro]
volumes: { n1: {}, n2: {}, n3: {}, authority: {}, certificates: {} }
