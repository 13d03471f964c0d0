<?xml version="1.0" encoding="UTF-8"?>
<!-- Eclipse Tahu, for scripts/tahu.sh. Maven only fetches it. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>bifro-uring</groupId>
  <artifactId>tahu</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>org.eclipse.tahu</groupId>
      <artifactId>tahu-core</artifactId>
      <version>1.0.21</version>
    </dependency>
  </dependencies>
</project>
