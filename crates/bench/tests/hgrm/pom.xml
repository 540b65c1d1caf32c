<project xmlns="http://maven.apache.org/POM/4.0.0">
  <!-- The Java class that the golden files come from; see scripts/checks/hgrm-golden. -->
  <modelVersion>4.0.0</modelVersion>
  <groupId>bench</groupId>
  <artifactId>hgrm-golden</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>org.hdrhistogram</groupId>
      <artifactId>HdrHistogram</artifactId>
      <version>2.2.2</version>
    </dependency>
  </dependencies>
  <build>
    <plugins>
      <plugin>
        <artifactId>maven-dependency-plugin</artifactId>
        <version>3.6.1</version>
      </plugin>
    </plugins>
  </build>
</project>
