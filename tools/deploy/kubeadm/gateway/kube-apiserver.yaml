# Patch that runs the TCP gateway beside the API server. Name your image and members here, and this directory in
# patches.directory. Then add {name: etcd-servers, value: "https://127.0.0.1:23790"} to apiServer.extraArgs.
spec:
  initContainers:
    - name: gateway
      image: registry.example/kontiki/etcd:0.6.0
      # Makes it a sidecar, which starts before the API server and stops after it.
      restartPolicy: Always
      command:
        - etcd
        - gateway
        - start
        - --endpoints=https://192.0.2.1:2379,https://192.0.2.2:2379,https://192.0.2.3:2379
        - --trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
        - --cert=/etc/kubernetes/pki/apiserver-etcd-client.crt
        - --key=/etc/kubernetes/pki/apiserver-etcd-client.key
        - --metrics-addr=127.0.0.1:23791
      resources:
        requests: {cpu: 100m, memory: 32Mi}
      volumeMounts:
        - {name: k8s-certs, mountPath: /etc/kubernetes/pki, readOnly: true}
