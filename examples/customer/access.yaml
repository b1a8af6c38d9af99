apps:
  - name: hook
    app: http://hook:8080
    shares:
      - with: vendor
imports:
  - service: api@vendor
    listen: 0.0.0.0:8080
