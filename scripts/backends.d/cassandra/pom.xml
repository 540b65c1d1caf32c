<?xml version="1.0" encoding="UTF-8"?>
<!-- Apache Cassandra, fetched by `mvn dependency:copy-dependencies`; sha256sums beside this file pins what comes. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>local.backends</groupId>
  <artifactId>cassandra</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>org.apache.cassandra</groupId>
      <artifactId>cassandra-all</artifactId>
      <version>5.0.9</version>
    </dependency>
  </dependencies>
  <build>
    <plugins>
      <plugin>
        <groupId>org.apache.maven.plugins</groupId>
        <artifactId>maven-dependency-plugin</artifactId>
        <version>3.11.0</version>
      </plugin>
    </plugins>
  </build>
</project>
