<!-- Parent of the Maven projects in this folder. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>quorumlog</groupId>
  <artifactId>clients</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <properties>
    <maven.compiler.source>17</maven.compiler.source>
    <maven.compiler.target>17</maven.compiler.target>
    <project.build.sourceEncoding>UTF-8</project.build.sourceEncoding>
    <target>${project.basedir}/../../../target/clients</target>
    <suite>${project.artifactId}</suite>
    <tests.parallel>8</tests.parallel>
    <tests.threads>12</tests.threads>
  </properties>
  <dependencies>
    <dependency>
      <groupId>org.junit.jupiter</groupId>
      <artifactId>junit-jupiter</artifactId>
      <version>5.11.4</version>
      <scope>test</scope>
    </dependency>
  </dependencies>
  <build>
    <directory>${target}/${suite}</directory>
    <plugins>
      <plugin>
        <artifactId>maven-compiler-plugin</artifactId>
        <version>3.13.0</version>
      </plugin>
      <plugin>
        <artifactId>maven-surefire-plugin</artifactId>
        <version>3.5.2</version>
        <configuration>
          <!-- The Netty of 4.7.1 needs access to java.nio. -->
          <argLine>-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xmx1g "-Duser.home=${env.CLIENT_HOME}/${suite}"
            --add-opens=java.base/java.nio=ALL-UNNAMED
            -Drocketmq.client.rebalance.waitInterval=2000 -Drocketmq.client.rebalance.lockInterval=2000</argLine>
          <redirectTestOutputToFile>true</redirectTestOutputToFile>
          <reportsDirectory>${env.CLIENT_HOME}/reports</reportsDirectory>
          <trimStackTrace>true</trimStackTrace>
          <properties>
            <configurationParameters>
              junit.jupiter.execution.parallel.enabled=true
              junit.jupiter.execution.parallel.mode.default=concurrent
              junit.jupiter.execution.parallel.config.strategy=fixed
              junit.jupiter.execution.parallel.config.fixed.parallelism=${tests.parallel}
              junit.jupiter.execution.parallel.config.fixed.max-pool-size=${tests.threads}
            </configurationParameters>
          </properties>
        </configuration>
      </plugin>
    </plugins>
  </build>
</project>
