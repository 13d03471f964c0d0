import static java.nio.charset.StandardCharsets.UTF_8;

import com.hivemq.client.mqtt.MqttGlobalPublishFilter;
import com.hivemq.client.mqtt.datatypes.MqttQos;
import com.hivemq.client.mqtt.mqtt3.Mqtt3AsyncClient;
import com.hivemq.client.mqtt.mqtt3.Mqtt3Client;

/** Adapter for HiveMQ's client with MQTT 3.1.1. The library has separate types for each version. */
final class HiveMq3 implements Adapter {
    private final Mqtt3AsyncClient client;
    private final MqttQos qos;

    HiveMq3(Job job) {
        qos = MqttQos.fromCode(job.qos());
        client = Mqtt3Client.builder()
                .identifier(job.role())
                .serverHost(job.url().getHost())
                .serverPort(job.url().getPort())
                .automaticReconnectWithDefaultConfig()
                .addConnectedListener(context -> Adapter.connected())
                .buildAsync();
        client.publishes(MqttGlobalPublishFilter.ALL, message -> Adapter.got(message.getPayloadAsBytes()));
        client.connectWith().cleanSession(false).send().join();
    }

    @Override
    public void subscribe(String filter) {
        client.subscribeWith().topicFilter(filter).qos(qos).send().join();
    }

    @Override
    public void publish(String payload) {
        var sent = client.publishWith().topic(TOPIC).qos(qos).payload(payload.getBytes(UTF_8)).send();
        sent.whenComplete((result, error) -> Adapter.report(payload, error));
    }
}
