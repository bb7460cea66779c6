package drivers;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.StringReader;
import java.math.BigDecimal;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.ResultSetMetaData;
import java.sql.SQLException;
import java.time.LocalDate;
import java.time.OffsetDateTime;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.List;
import java.util.UUID;
import org.postgresql.PGConnection;

/** Answers the requests of a scene with pgjdbc. The argument is an option of the URL. */
public final class Jdbc {
  private final Connection connection;

  private Jdbc(URI url, String option) throws SQLException {
    String[] login = url.getUserInfo().split(":");
    String address = url.getHost() + ":" + url.getPort() + url.getPath() + "?" + option;
    connection = DriverManager.getConnection("jdbc:postgresql://" + address, login[0], login[1]);
  }

  /** Runs until the end of the input. */
  public static void main(String[] arguments) throws IOException, SQLException {
    Jdbc driver = new Jdbc(URI.create(System.getenv("DATABASE_URL")), arguments[0]);
    var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    for (String line = input.readLine(); line != null; line = input.readLine()) {
      String answer;
      try {
        answer = driver.answer(line.split("\t"));
      } catch (SQLException error) {
        answer = "error " + error.getSQLState() + " " + error.getMessage();
      }
      System.out.println(answer.replace("\n", "\\n"));
    }
  }

  private String answer(String[] request) throws IOException, SQLException {
    String action = request[0];
    if (action.equals("query") || action.equals("execute")) {
      return run(request[1], Arrays.copyOfRange(request, 2, request.length));
    }
    if (action.equals("copy-in")) {
      var row = new StringReader(request[2] + "\t" + request[3]);
      return "copied " + connection.unwrap(PGConnection.class).getCopyAPI().copyIn(request[1], row);
    }
    if (action.equals("commit")) {
      connection.commit();
    } else if (action.equals("rollback")) {
      connection.rollback();
    }
    connection.setAutoCommit(!action.equals("begin"));
    return action;
  }

  private String run(String sql, String[] parameters) throws SQLException {
    try (PreparedStatement statement = connection.prepareStatement(sql)) {
      for (int i = 0; i < parameters.length; i++) {
        String[] parts = parameters[i].split(":", 2);
        statement.setObject(i + 1, value(parts[0], parts[1]));
      }
      boolean hasRows = statement.execute();
      return hasRows ? show(statement.getResultSet()) : "changed " + statement.getUpdateCount();
    }
  }

  private static Object value(String type, String text) {
    switch (type) {
      case "int": return Integer.valueOf(text);
      case "float": return Double.valueOf(text);
      case "decimal": return new BigDecimal(text);
      case "bool": return Boolean.valueOf(text);
      case "null": return null;
      case "bytes": return HexFormat.of().parseHex(text);
      case "uuid": return UUID.fromString(text);
      case "date": return LocalDate.parse(text);
      case "time": return OffsetDateTime.parse(text);
      case "ints": return Arrays.stream(text.split(",")).mapToInt(Integer::parseInt).toArray();
      case "texts": return text.split(",");
      default: return text;
    }
  }

  // Shows objects, because getString changes its text when pgjdbc switches to the binary format.
  private static String show(ResultSet rows) throws SQLException {
    ResultSetMetaData columns = rows.getMetaData();
    List<Object> shown = new ArrayList<>();
    for (int i = 1; i <= columns.getColumnCount(); i++) {
      shown.add(List.of(columns.getColumnLabel(i), columns.getPrecision(i), columns.getScale(i)));
    }
    while (rows.next()) {
      for (int i = 1; i <= columns.getColumnCount(); i++) {
        Object value = rows.getObject(i);
        shown.add(value instanceof java.sql.Array ? ((java.sql.Array) value).getArray() : value);
      }
    }
    return Arrays.deepToString(shown.toArray());
  }
}
