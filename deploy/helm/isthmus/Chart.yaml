apiVersion: v2
name: isthmus
description: A service mesh with cluster peering
version: 0.6.0
appVersion: 0.6.0
kubeVersion: '>=1.29.0-0'
