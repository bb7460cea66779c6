apiVersion: 1
providers:
  - name: forebay
    folder: Forebay
    type: file
    options:
      path: /etc/forebay/dashboards
