rocketmq:
  name-server: ${NAMESRV_ADDR}
  producer:
    group: shop
    access-key: shop
    secret-key: ${CLIENT_PASSWORD}
  consumer:
    access-key: shop
    secret-key: ${CLIENT_PASSWORD}
spring.cloud.stream.function.autodetect: false
