package matrix;

import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.data.redis.core.RedisCallback;
import org.springframework.data.redis.core.RedisOperations;
import org.springframework.data.redis.core.SessionCallback;
import org.springframework.data.redis.core.StringRedisTemplate;

/** Spring Data Redis over Lettuce, configured only by the properties of Spring Boot. */
final class SpringAdapter implements Client {
    @EnableAutoConfiguration
    static class Application {}

    private final ConfigurableApplicationContext context;
    private final StringRedisTemplate template;
    private final boolean isCluster;

    SpringAdapter(Wanted wanted) {
        if (wanted.has("cache") || wanted.has("only-replicas")) {
            throw new NotOffered();
        }
        isCluster = wanted.isCluster();
        context = new SpringApplicationBuilder(Application.class).properties(properties(wanted)).run();
        template = context.getBean(StringRedisTemplate.class);
    }

    private static Map<String, Object> properties(Wanted wanted) {
        var properties = new HashMap<String, Object>();
        properties.put("spring.main.banner-mode", "off");
        properties.put("spring.data.redis.timeout", "5s");
        if (!wanted.isCluster()) {
            properties.put("spring.data.redis.url", wanted.url().toString());
            return properties;
        }
        var seeds = wanted.urls().stream().map(url -> url.getHost() + ":" + url.getPort()).toList();
        properties.put("spring.data.redis.cluster.nodes", String.join(",", seeds));
        properties.put("spring.data.redis.lettuce.cluster.refresh.period", "2s");
        properties.put("spring.data.redis.ssl.enabled", wanted.url().getScheme().equals("rediss"));
        if (wanted.password() != null) {
            properties.put("spring.data.redis.password", wanted.password());
        }
        if (wanted.has("replicas")) {
            properties.put("spring.data.redis.lettuce.read-from", "replica-preferred");
        }
        return properties;
    }

    public void set(String key, String value) {
        template.opsForValue().set(key, value);
    }

    public String get(String key) {
        return template.opsForValue().get(key);
    }

    public List<?> transaction(String first, String second) {
        if (isCluster) {
            throw new NotOffered();
        }
        return template.execute(new SessionCallback<List<?>>() {
            // The template uses the session's connection while the callback runs.
            public <K, V> List<?> execute(RedisOperations<K, V> session) {
                template.multi();
                template.opsForValue().increment(first);
                template.opsForValue().increment(second);
                return template.exec();
            }
        });
    }

    public String info() {
        RedisCallback<Properties> info = server -> server.serverCommands().info("everything");
        return template.execute(info).getProperty("redis_version");
    }

    public void close() {
        context.close();
    }
}
