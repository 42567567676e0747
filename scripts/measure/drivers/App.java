import com.zaxxer.hikari.HikariConfig;
import com.zaxxer.hikari.HikariDataSource;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import javax.sql.DataSource;

/** The application of app.py, on pgJDBC and HikariCP with their default settings: {@code App URL FUNCTION}. */
public class App {
    private static String call(DataSource pool, String sql, int number, int seconds) {
        try (Connection connection = pool.getConnection();
             PreparedStatement statement = connection.prepareStatement(sql)) {
            statement.setInt(1, number);
            statement.setInt(2, seconds);
            statement.execute();
            return "ok";
        } catch (SQLException | RuntimeException error) {
            return error.toString().replaceAll("\\s+", " ");
        }
    }

    public static void main(String[] arguments) {
        HikariConfig config = new HikariConfig();
        config.setJdbcUrl("jdbc:" + arguments[0]);
        DataSource pool = new HikariDataSource(config);
        String sql = "select " + arguments[1] + "(?, ?)";
        ExecutorService threads = Executors.newCachedThreadPool();

        System.out.println("ready");
        new BufferedReader(new InputStreamReader(System.in)).lines().forEach(line -> {
            String[] words = line.split(" ");
            int number = Integer.parseInt(words[0]);
            int seconds = Integer.parseInt(words[1]);
            threads.execute(() -> System.out.println(number + " " + call(pool, sql, number, seconds)));
        });
    }
}
