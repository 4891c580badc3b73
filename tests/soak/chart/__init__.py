"""The Helm chart on a real control plane of Kubernetes."""
