package parity;

import java.lang.reflect.*;
import java.util.*;
import java.util.concurrent.ConcurrentHashMap;
import java.util.regex.Pattern;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;

/** Finds the public methods that no case has called, and the options that no case has changed from their default. */
final class Coverage {
    /** Streams groups, delegation tokens and client telemetry. */
    private static final Pattern OUT_OF_SCOPE =
            Pattern.compile("Streams|DelegationToken|ClientMetrics|clientInstanceId|Metric(For|From)Subscription");

    private static final Map<String, Class<?>> CLIENTS = Map.of("admin", Admin.class, "producer", KafkaProducer.class,
            "classic", KafkaConsumer.class, "consumer", KafkaConsumer.class, "share", KafkaShareConsumer.class);

    private static final Set<String> USED = ConcurrentHashMap.newKeySet();

    private Coverage() {}

    /** Wraps a client so that its calls count for {@code kind}, which is a key of {@link #CLIENTS}. */
    @SuppressWarnings("unchecked")
    static <T> T track(String kind, Class<? super T> api, T client) {
        return (T) Proxy.newProxyInstance(api.getClassLoader(), new Class<?>[] {api}, (proxy, method, arguments) -> {
            USED.add(signature(kind, method));
            for (Object argument : arguments == null ? new Object[0] : arguments) {
                if (argument != null) {
                    noteOptions(argument);
                }
            }
            try {
                // A default method calls its overload through the proxy, unless the client has its own implementation.
                boolean isInherited = client.getClass().getMethod(method.getName(), method.getParameterTypes()).isDefault();
                return isInherited ? InvocationHandler.invokeDefault(proxy, method, arguments) : method.invoke(client, arguments);
            } catch (InvocationTargetException error) {
                throw error.getCause();
            }
        });
    }

    /** Calls a static method, which no proxy can observe. */
    static Object callStatic(String kind, Method method, Object... arguments) throws ReflectiveOperationException {
        USED.add(signature(kind, method));
        return method.invoke(null, arguments);
    }

    static Set<String> omissions() {
        Set<String> required = new TreeSet<>();
        CLIENTS.forEach((kind, client) -> {
            for (Method method : client.getMethods()) {
                if (method.getDeclaringClass() != Object.class && !OUT_OF_SCOPE.matcher(method.getName()).find()) {
                    required.add(signature(kind, method));
                    for (Class<?> parameter : method.getParameterTypes()) {
                        options(parameter).forEach(option -> required.add(option.toString()));
                    }
                }
            }
        });
        required.removeAll(USED);
        return required;
    }

    private static String signature(String kind, Method method) {
        return kind + "." + method.getName() + Arrays.stream(method.getParameterTypes()).map(Class::getSimpleName).toList();
    }

    /** The fields of an options class, including inherited ones. Other classes have none. */
    private static List<Field> options(Class<?> type) {
        List<Field> fields = new ArrayList<>();
        for (Class<?> owner = type; owner != null && owner.getName().endsWith("Options"); owner = owner.getSuperclass()) {
            Arrays.stream(owner.getDeclaredFields()).filter(field -> !Modifier.isStatic(field.getModifiers())).forEach(fields::add);
        }
        return fields;
    }

    private static void noteOptions(Object argument) throws ReflectiveOperationException {
        for (Field option : options(argument.getClass())) {
            Constructor<?> defaults = argument.getClass().getDeclaredConstructor();
            defaults.setAccessible(true);
            option.setAccessible(true);
            if (!Objects.equals(option.get(argument), option.get(defaults.newInstance()))) {
                USED.add(option.toString());
            }
        }
    }
}
