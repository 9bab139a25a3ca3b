    scheme: https
    tls_config:
      ca_file: quorumlog-ca.pem
    basic_auth:
      username: prometheus
      password_file: quorumlog.password
