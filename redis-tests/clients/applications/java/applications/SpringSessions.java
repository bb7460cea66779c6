package applications;

import static applications.Steps.require;
import static org.springframework.session.FindByIndexNameSessionRepository.PRINCIPAL_NAME_INDEX_NAME;

import java.time.Duration;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.springframework.context.ApplicationListener;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Configuration;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.session.Session;
import org.springframework.session.data.redis.RedisIndexedSessionRepository;
import org.springframework.session.data.redis.config.annotation.web.http.EnableRedisIndexedHttpSession;
import org.springframework.session.events.AbstractSessionEvent;
import org.springframework.session.events.SessionCreatedEvent;
import org.springframework.session.events.SessionDeletedEvent;
import org.springframework.session.events.SessionExpiredEvent;

/**
 * Spring Session's indexed repository on Lettuce. It turns on keyspace events with CONFIG SET.
 *
 * <p>A saved session is found by its id and by its user. Its creation, deletion and expiry each
 * cause an event. Pub/sub stores nothing, so a fault can lose an event.
 *
 * <p>Not the default: the sessions that the program lets expire last 1 s instead of 30 minutes.
 */
final class SpringSessions implements ApplicationListener<AbstractSessionEvent> {
    private static final long EVENT_MS = 10_000;

    @Configuration(proxyBeanMethods = false)
    @EnableRedisIndexedHttpSession
    static class Sessions {}

    private record Event(Class<?> type, String session) {}

    private final Faults faults = new Faults();
    private final Set<Event> events = ConcurrentHashMap.newKeySet();

    public static void main(String[] arguments) throws Exception {
        var program = new SpringSessions();
        var context = new AnnotationConfigApplicationContext();
        context.registerBean(
                LettuceConnectionFactory.class,
                () -> new LettuceConnectionFactory(arguments[0], Integer.parseInt(arguments[1])));
        context.register(Sessions.class);
        context.addApplicationListener(program);
        context.refresh();
        var repository = context.getBean(RedisIndexedSessionRepository.class);
        program.faults.repeat(arguments[2], user -> program.round(repository, user));
        program.faults.finish("Spring Session", Session.class);
    }

    @Override
    public void onApplicationEvent(AbstractSessionEvent event) {
        events.add(new Event(event.getClass(), event.getSessionId()));
    }

    private void round(RedisIndexedSessionRepository repository, String user) {
        var deleted = logIn(repository, user);
        repository.deleteById(deleted);
        await(SessionDeletedEvent.class, deleted);
        require(repository.findById(deleted) == null, "a deleted session is found");

        var expired = logIn(repository, user);
        var session = repository.findById(expired);
        session.setMaxInactiveInterval(Duration.ofSeconds(1));
        repository.save(session);
        await(SessionExpiredEvent.class, expired);
        require(repository.findByPrincipalName(user).isEmpty(), "an expired session is found");
    }

    private String logIn(RedisIndexedSessionRepository repository, String user) {
        var session = repository.createSession();
        session.setAttribute(PRINCIPAL_NAME_INDEX_NAME, user);
        repository.save(session);
        var id = session.getId();
        await(SessionCreatedEvent.class, id);
        var found = repository.findById(id);
        require(found != null && user.equals(found.getAttribute(PRINCIPAL_NAME_INDEX_NAME)), "a session is lost");
        require(repository.findByPrincipalName(user).keySet().equals(Set.of(id)), "the index is wrong for " + user);
        return id;
    }

    private void await(Class<?> type, String session) {
        if (!Faults.eventually(EVENT_MS, () -> events.remove(new Event(type, session)))) {
            faults.note("lost " + type.getSimpleName());
        }
    }
}
