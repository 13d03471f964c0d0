import static java.nio.charset.StandardCharsets.UTF_8;

import org.eclipse.paho.client.mqttv3.IMqttDeliveryToken;
import org.eclipse.paho.client.mqttv3.MqttAsyncClient;
import org.eclipse.paho.client.mqttv3.MqttCallbackExtended;
import org.eclipse.paho.client.mqttv3.MqttConnectOptions;
import org.eclipse.paho.client.mqttv3.MqttException;
import org.eclipse.paho.client.mqttv3.MqttMessage;

/** Adapter for paho's Java client of MQTT 3.1.1. Each version is a library of its own. */
final class Paho3 implements Adapter, MqttCallbackExtended {
    private final MqttAsyncClient client;
    private final int qos;

    Paho3(Job job) throws MqttException {
        qos = job.qos();
        var options = new MqttConnectOptions();
        options.setCleanSession(false);
        options.setAutomaticReconnect(true);
        client = new MqttAsyncClient(job.url().toString(), job.role());
        client.setCallback(this);
        client.connect(options).waitForCompletion();
    }

    @Override
    public void subscribe(String filter) throws MqttException {
        client.subscribe(filter, qos).waitForCompletion();
    }

    @Override
    public void publish(String payload) throws InterruptedException {
        while (true) {
            try {
                client.publish(TOPIC, payload.getBytes(UTF_8), qos, false, payload, null);
                return;
            } catch (MqttException error) {
                if (error.getReasonCode() != MqttException.REASON_CODE_MAX_INFLIGHT) {
                    Adapter.report(payload, error);
                    return;
                }
                // The library has no queue: it refuses what is beyond its window.
                Thread.sleep(1);
            }
        }
    }

    @Override
    public void deliveryComplete(IMqttDeliveryToken token) {
        Adapter.report((String) token.getUserContext(), token.getException());
    }

    @Override
    public void connectComplete(boolean isReconnection, String url) {
        Adapter.connected();
    }

    @Override
    public void messageArrived(String topic, MqttMessage message) {
        Adapter.got(message.getPayload());
    }

    @Override
    public void connectionLost(Throwable cause) {
        System.err.println(cause);
    }
}
