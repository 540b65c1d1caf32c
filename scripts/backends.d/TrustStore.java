/** Writes the certificates of a PEM file as a trust store: java TrustStore.java PEM STORE. keytool imports only one for each call. */
void main(String[] arguments) throws Exception {
    var store = KeyStore.getInstance("JKS");
    store.load(null, null);
    try (var input = new FileInputStream(arguments[0]); var output = new FileOutputStream(arguments[1])) {
        for (var certificate : CertificateFactory.getInstance("X.509").generateCertificates(input)) {
            store.setCertificateEntry("authority" + store.size(), certificate);
        }
        store.store(output, new char[0]);
    }
}
