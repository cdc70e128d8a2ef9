import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.DeleteOption;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.PutOption;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.MethodDescriptor;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.Objects;
import java.util.concurrent.TimeUnit;

/** Calls the KV service of the endpoints in the arguments with jetcd. Every call has a deadline. */
public class Kv {
    /** Deadline of each call. */
    private static final long TIMEOUT_SECONDS = 30;
    /** Keys that are written. */
    private static final long KEYS = 20;
    /** Prefix of all keys, so that other programs can use the same cluster. */
    private static final ByteSequence PREFIX = bytes("java/");

    public static void main(String[] endpoints) throws Exception {
        String[] urls = Arrays.stream(endpoints).map(endpoint -> "http://" + endpoint).toArray(String[]::new);
        try (Client client = Client.builder().endpoints(urls).interceptor(new Deadline()).build()) {
            run(client.getKVClient());
        }
    }

    private static void run(KV kv) throws Exception {
        DeleteOption everything = DeleteOption.builder().isPrefix(true).build();
        kv.delete(PREFIX, everything).get();
        for (int i = 0; i < KEYS; i++) {
            ByteSequence key = PREFIX.concat(bytes(String.format("%03d", i)));
            kv.put(key, bytes("old")).get();
            check("value", kv.get(key).get().getKvs().get(0).getValue(), bytes("old"));
        }
        var listed = kv.get(PREFIX, GetOption.builder().isPrefix(true).withLimit(2).build()).get();
        check("count", listed.getCount(), KEYS);
        check("limited", listed.getKvs().size(), 2);

        ByteSequence first = PREFIX.concat(bytes("000"));
        for (boolean succeeds : new boolean[] {true, false}) {
            var response = kv.txn()
                    .If(new Cmp(first, Cmp.Op.EQUAL, CmpTarget.value(bytes("old"))))
                    .Then(Op.put(first, bytes("new"), PutOption.DEFAULT))
                    .commit()
                    .get();
            check("comparison", response.isSucceeded(), succeeds);
        }
        check("deleted", kv.delete(PREFIX, everything).get().getDeleted(), KEYS);
    }

    private static ByteSequence bytes(String text) {
        return ByteSequence.from(text, StandardCharsets.UTF_8);
    }

    private static void check(String what, Object got, Object want) {
        if (!Objects.equals(got, want)) {
            throw new AssertionError(what + ": got " + got + ", want " + want);
        }
    }

    /** Gives each call a deadline, which jetcd has no option for. */
    private static class Deadline implements ClientInterceptor {
        @Override
        public <Q, R> ClientCall<Q, R> interceptCall(MethodDescriptor<Q, R> method, CallOptions options, Channel next) {
            return next.newCall(method, options.withDeadlineAfter(TIMEOUT_SECONDS, TimeUnit.SECONDS));
        }
    }
}
