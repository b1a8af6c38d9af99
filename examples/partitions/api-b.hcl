service {
  name = "api"
  port = 9002
  connect { sidecar_service {} }
}
