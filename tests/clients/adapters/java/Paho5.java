import static java.nio.charset.StandardCharsets.UTF_8;

import org.eclipse.paho.mqttv5.client.IMqttToken;
import org.eclipse.paho.mqttv5.client.MqttAsyncClient;
import org.eclipse.paho.mqttv5.client.MqttCallback;
import org.eclipse.paho.mqttv5.client.MqttClientException;
import org.eclipse.paho.mqttv5.client.MqttConnectionOptions;
import org.eclipse.paho.mqttv5.client.MqttDisconnectResponse;
import org.eclipse.paho.mqttv5.common.MqttException;
import org.eclipse.paho.mqttv5.common.MqttMessage;
import org.eclipse.paho.mqttv5.common.packet.MqttProperties;

/** Adapter for paho's Java client of MQTT 5. Each version is a library of its own. */
final class Paho5 implements Adapter, MqttCallback {
    private final MqttAsyncClient client;
    private final int qos;

    Paho5(Job job) throws MqttException {
        qos = job.qos();
        var options = new MqttConnectionOptions();
        options.setCleanStart(false);
        options.setSessionExpiryInterval(SESSION_EXPIRY_S);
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
                if (error.getReasonCode() != MqttClientException.REASON_CODE_MAX_INFLIGHT) {
                    Adapter.report(payload, error);
                    return;
                }
                // The library has no queue: it refuses what is beyond its window.
                Thread.sleep(1);
            }
        }
    }

    @Override
    public void deliveryComplete(IMqttToken token) {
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
    public void disconnected(MqttDisconnectResponse cause) {
        System.err.println(cause);
    }

    @Override
    public void mqttErrorOccurred(MqttException error) {
        System.err.println(error);
    }

    @Override
    public void authPacketArrived(int reasonCode, MqttProperties properties) {}
}
