import java.math.BigInteger;
import java.util.Date;
import java.util.List;
import org.eclipse.paho.client.mqttv3.MqttClient;
import org.eclipse.tahu.message.SparkplugBPayloadEncoder;
import org.eclipse.tahu.message.model.DataSet.DataSetBuilder;
import org.eclipse.tahu.message.model.DataSetDataType;
import org.eclipse.tahu.message.model.Metric.MetricBuilder;
import org.eclipse.tahu.message.model.MetricDataType;
import org.eclipse.tahu.message.model.Row.RowBuilder;
import org.eclipse.tahu.message.model.SparkplugBPayload;
import org.eclipse.tahu.message.model.SparkplugBPayload.SparkplugBPayloadBuilder;
import org.eclipse.tahu.message.model.Template.TemplateBuilder;
import org.eclipse.tahu.message.model.Value;
import org.eclipse.tahu.util.CompressionAlgorithm;
import org.eclipse.tahu.util.PayloadUtil;

/**
 * Publishes a metric of each type: in a birth, then with aliases alone, then with both kinds of compression. It prints
 * the name and the value that each record must have.
 */
public final class Edge {
    private record Sample(MetricDataType type, Object value, String json) {
        Sample(MetricDataType type, Object value) {
            this(type, value, value.toString());
        }
    }

    private Edge() {}

    private static List<Sample> samples() throws Exception {
        var table = new DataSetBuilder(1).addColumnName("a").addType(DataSetDataType.Int8);
        table.addRow(new RowBuilder().addValue(new Value<>(DataSetDataType.Int8, (byte) -3)).createRow());
        var member = new MetricBuilder("member", MetricDataType.Int16, (short) -2).createMetric();
        var template = new TemplateBuilder().templateRef("T").addMetric(member).createTemplate();
        return List.of(
                new Sample(MetricDataType.Int8, Byte.MIN_VALUE),
                new Sample(MetricDataType.Int16, (short) -87),
                new Sample(MetricDataType.Int32, Integer.MIN_VALUE),
                new Sample(MetricDataType.Int64, Long.MIN_VALUE + 1),
                new Sample(MetricDataType.UInt8, (short) 255),
                new Sample(MetricDataType.UInt16, 65_535),
                new Sample(MetricDataType.UInt32, 4_294_967_295L),
                new Sample(MetricDataType.UInt64, new BigInteger("18446744073709551615")),
                new Sample(MetricDataType.Float, 21.1f),
                new Sample(MetricDataType.Double, -0.1),
                new Sample(MetricDataType.Boolean, true),
                new Sample(MetricDataType.String, "a\"b", "\"a\\\"b\""),
                new Sample(MetricDataType.Text, null, "null"),
                new Sample(MetricDataType.DateTime, new Date(1_772_366_400_123L), "1772366400123"),
                new Sample(MetricDataType.Bytes, new byte[] {0, -1}, "\"AP8=\""),
                new Sample(MetricDataType.DataSet, table.createDataSet(), "[{\"a\":-3}]"),
                new Sample(MetricDataType.Template, template, "-2"),
                new Sample(MetricDataType.Int16Array, new Short[] {-1, 300}, "[-1,300]"),
                new Sample(MetricDataType.UInt32Array, new Long[] {4_294_967_295L}, "[4294967295]"),
                new Sample(MetricDataType.FloatArray, new Float[] {1.5f, -2.25f}, "[1.5,-2.25]"),
                new Sample(MetricDataType.BooleanArray, new Boolean[] {true, false, false}, "[true,false,false]"),
                new Sample(MetricDataType.StringArray, new String[] {"a", "", "b"}, "[\"a\",\"\",\"b\"]"));
    }

    private static SparkplugBPayload payload(long seq) throws Exception {
        var payload = new SparkplugBPayloadBuilder(seq).setTimestamp(new Date());
        long alias = 0;
        for (var sample : samples()) {
            var name = sample.type().getType();
            var metric = new MetricBuilder(++alias, sample.type(), sample.value());
            payload.addMetric((seq == 0 ? metric.name(name) : metric).createMetric());
            var member = sample.type() == MetricDataType.Template ? "/member" : "";
            System.out.println("[\"" + name + member + "\"," + sample.json() + "]");
        }
        return payload.createPayload();
    }

    public static void main(String[] arguments) throws Exception {
        var encoder = new SparkplugBPayloadEncoder();
        try (var client = new MqttClient(arguments[0], "edge", null)) {
            client.connect();
            client.publish("spBv1.0/hall/NBIRTH/edge", encoder.getBytes(payload(0), false), 0, false);
            client.publish("spBv1.0/hall/NDATA/edge", encoder.getBytes(payload(1), true), 0, false);
            for (var algorithm : CompressionAlgorithm.values()) {
                var packed = PayloadUtil.compress(payload(2L + algorithm.ordinal()), algorithm, true);
                client.publish("spBv1.0/hall/NDATA/edge", encoder.getBytes(packed, false), 0, false);
            }
            client.disconnect();
        }
    }
}
