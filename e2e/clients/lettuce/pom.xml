<!-- Only names the jar: mvn dependency:copy-dependencies -DoutputDirectory=lib -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>dev.slotmesh</groupId>
  <artifactId>e2e-lettuce</artifactId>
  <version>1</version>
  <dependencies>
    <dependency>
      <groupId>io.lettuce</groupId>
      <artifactId>lettuce-core</artifactId>
      <version>7.9.0.RELEASE</version>
    </dependency>
  </dependencies>
</project>
