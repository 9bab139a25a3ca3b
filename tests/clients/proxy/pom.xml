<!-- Fetches RocketMQ's proxy, which connects the gRPC clients to the brokers. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>quorumlog</groupId>
    <artifactId>clients</artifactId>
    <version>1</version>
  </parent>
  <artifactId>proxy</artifactId>
  <dependencies>
    <dependency>
      <groupId>org.apache.rocketmq</groupId>
      <artifactId>rocketmq-proxy</artifactId>
      <version>5.5.0</version>
    </dependency>
  </dependencies>
</project>
