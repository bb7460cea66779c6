<!-- The libraries report errors to the requests that fail, and the test prints these. -->
<configuration>
  <root level="OFF"/>
</configuration>
