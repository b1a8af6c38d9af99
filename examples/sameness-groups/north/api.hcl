service {
  name = "api"
  port = 29380
  check {
    http     = "http://127.0.0.1:29380/health"
    interval = "500ms"
    timeout  = "400ms"
  }
  connect {
    sidecar_service {}
  }
}
