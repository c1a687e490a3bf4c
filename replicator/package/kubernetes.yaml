# A cluster of three nodes. docs/operations/installing.md has the commands that make the Secret with
# the certificates, build the image, write its name into this file, and create the cluster.
#
# `kubectl scale statefulset replicator --replicas 5` adds members, and a lower number removes members. 0 stops all
# nodes without removing them.
apiVersion: v1
kind: Service
metadata:
  name: replicator
  labels: { app: replicator }
spec:
  clusterIP: None
  # Nodes must resolve each other's names before they are ready.
  publishNotReadyAddresses: true
  selector: { app: replicator }
  ports:
    - { name: clients, port: 7101 }
    - { name: peers, port: 7201 }
    - { name: metrics, port: 7301 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: replicator
spec:
  maxUnavailable: 1
  selector: { matchLabels: { app: replicator } }
---
# The stop script reads the number of replicas, to know whether its node is being removed.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: replicator
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: replicator
rules:
  - { apiGroups: [apps], resources: [statefulsets/scale], resourceNames: [replicator], verbs: [get] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: replicator
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: replicator }
subjects:
  - { kind: ServiceAccount, name: replicator }
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: replicator
data:
  start: |
    #!/bin/sh
    cd "$REPLICATOR_DATA_DIR" || exit 1
    # The volume of a removed member is kept. If the pod is created again, --rejoin moves the old data into a folder
    # set-aside-N, as soon as the cluster confirms that it works without it. The start after that deletes the folder.
    for removed in set-aside-*/removed; do
      if [ -e "$removed" ]; then rm -r "${removed%/removed}"; fi
    done
    if [ -e removed ]; then set -- --rejoin "$@"; fi
    # fsGroup opens all folders to the pod's group at each mount, but a node only uses a private cache.
    if [ -d cache ]; then chmod -R go= cache; fi
    exec replicator node "$@"
  stop: |
    #!/bin/sh
    # Runs before the pod stops. If the StatefulSet was scaled down, removes this node from the cluster.
    account=/var/run/secrets/kubernetes.io/serviceaccount
    scale=https://kubernetes.default.svc/apis/apps/v1/namespaces/$REPLICATOR_NAMESPACE/statefulsets/replicator/scale
    replicas=$(curl -sS --max-time 5 --cacert $account/ca.crt -H "Authorization: Bearer $(cat $account/token)" "$scale" |
      tr -d ' \n' | sed -n 's/.*"spec":{"replicas":\([0-9]*\)}.*/\1/p')
    # Without a number, the StatefulSet is being deleted or can't be read, so the node stays a member.
    [ -n "$replicas" ] && [ "${REPLICATOR_NAME##*-}" -ge "$replicas" ] || exit 0
    until replicator member remove "$REPLICATOR_NAME"; do
      sleep 1
      # An earlier attempt may have removed the node, although its answer was lost.
      members=$(replicator member list) && ! echo "$members" | grep -qw "$REPLICATOR_NAME" && break
    done
    touch "$REPLICATOR_DATA_DIR/removed"
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: replicator
spec:
  serviceName: replicator
  replicas: 3
  podManagementPolicy: Parallel
  selector: { matchLabels: { app: replicator } }
  template:
    metadata:
      labels: { app: replicator }
    spec:
      serviceAccountName: replicator
      # This covers both `stop`, whose removal may wait a minute for others, and up to 50 seconds for a handover.
      terminationGracePeriodSeconds: 120
      securityContext: { runAsNonRoot: true, runAsUser: 10001, fsGroup: 10001, seccompProfile: { type: RuntimeDefault } }
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - { topologyKey: kubernetes.io/hostname, labelSelector: { matchLabels: { app: replicator } } }
      containers:
        - name: node
          image: REGISTRY/replicator:VERSION
          command: [/scripts/start]
          lifecycle: { preStop: { exec: { command: [/scripts/stop] } } }
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          env:
            - { name: REPLICATOR_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: REPLICATOR_NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            # Includes the namespace, so that clients in other namespaces can connect.
            - { name: REPLICATOR_CLIENT_ADDRESS, value: "$(REPLICATOR_NAME).replicator.$(REPLICATOR_NAMESPACE).svc:7101" }
            - { name: REPLICATOR_PEER_ADDRESS, value: "$(REPLICATOR_NAME).replicator.$(REPLICATOR_NAMESPACE).svc:7201" }
            - { name: REPLICATOR_CLIENT_LISTEN_ADDRESS, value: "0.0.0.0:7101" }
            - { name: REPLICATOR_PEER_LISTEN_ADDRESS, value: "0.0.0.0:7201" }
            - { name: REPLICATOR_TLS_IDENTITY, value: "/certificates/$(REPLICATOR_NAME).pem" }
            # The first nodes of the cluster. Later ones use REPLICATOR_JOIN.
            - name: REPLICATOR_PEERS
              value: "replicator-0=replicator-0.replicator.$(REPLICATOR_NAMESPACE).svc:7201,\
                replicator-1=replicator-1.replicator.$(REPLICATOR_NAMESPACE).svc:7201,\
                replicator-2=replicator-2.replicator.$(REPLICATOR_NAMESPACE).svc:7201"
            - { name: REPLICATOR_JOIN, value: "replicator-0.replicator.$(REPLICATOR_NAMESPACE).svc:7201" }
            # For the stop script, and for commands that operators run in the pod.
            - { name: REPLICATOR_TLS, value: /certificates/pods.pem }
            - { name: CHAT_TLS, value: /certificates/pods.pem }
            - name: REPLICATOR_ENDPOINTS
              value: "replicator-0.replicator.$(REPLICATOR_NAMESPACE).svc:7101,\
                replicator-1.replicator.$(REPLICATOR_NAMESPACE).svc:7101,\
                replicator-2.replicator.$(REPLICATOR_NAMESPACE).svc:7101"
          ports:
            - { name: clients, containerPort: 7101 }
            - { name: peers, containerPort: 7201 }
            - { name: metrics, containerPort: 7301 }
          # Never gives up: a node may have to read a long log, or wait for peers to repair it.
          startupProbe: { httpGet: { path: /livez, port: metrics }, periodSeconds: 2, failureThreshold: 1000000 }
          readinessProbe: { httpGet: { path: /readyz, port: metrics }, periodSeconds: 2 }
          livenessProbe: { httpGet: { path: /livez, port: metrics }, periodSeconds: 10, failureThreshold: 6 }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: scripts, mountPath: /scripts }
            - { name: certificates, mountPath: /certificates, readOnly: true }
      volumes:
        - { name: scripts, configMap: { name: replicator, defaultMode: 0555 } }
        - { name: certificates, secret: { secretName: replicator, defaultMode: 0440 } }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 20Gi } }
