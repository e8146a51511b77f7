apiVersion: v2
name: flotilla
description: A clustered Socket.IO server. Clients connect to any node, and rooms, sessions and broadcasts span all nodes
type: application
version: 0.3.0
appVersion: "0.3.0"
