# The store's port has no authentication, so only its own nodes and labelled clients may connect.
# This takes effect only if the cluster's network plugin enforces NetworkPolicies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: store
  labels: {app: store}
spec:
  podSelector:
    matchLabels: {app: store}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app: store}
    - from:
        - podSelector:
            matchLabels: {store-client: "true"}
        # Anyone can label the pods of their own namespace, so another namespace needs the label too.
        - namespaceSelector:
            matchLabels: {store-client: "true"}
          podSelector:
            matchLabels: {store-client: "true"}
      ports:
        - {protocol: TCP, port: 8000}
